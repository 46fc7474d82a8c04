//! Reads a certificate's expiry date (RFC 5280, §4.1), which rustls does not expose to a server.

use std::time::UNIX_EPOCH;

use dkvs_core::causal::hlc::WallMs;

const INTEGER: u8 = 0x02;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;

/// The field `notAfter` of a version 3 certificate in DER; `None` if it is malformed.
pub(crate) fn not_after(mut certificate: &[u8]) -> Option<WallMs> {
    let mut signed = expect(&mut certificate, SEQUENCE)?;
    let mut fields = expect(&mut signed, SEQUENCE)?;
    // The version, the serial number, the signature's algorithm and the issuer precede the validity, and are skipped.
    for tag in [VERSION, INTEGER, SEQUENCE, SEQUENCE] {
        expect(&mut fields, tag)?;
    }
    let mut validity = expect(&mut fields, SEQUENCE)?;
    let _not_before = element(&mut validity)?;
    let (tag, text) = element(&mut validity)?;
    let text = str::from_utf8(text).ok()?;
    let century = match tag {
        UTC_TIME if text < "50" => "20",
        UTC_TIME => "19",
        GENERALIZED_TIME => "",
        _ => return None,
    };
    time_of(&format!("{century}{text}"))
}

/// The time of a text such as `20240229120000Z`. Times before 1970 are 0.
fn time_of(text: &str) -> Option<WallMs> {
    let text = text.max("19700101000000Z");
    let date = [text.get(..4)?, text.get(4..6)?, text.get(6..8)?].join("-");
    let time = [text.get(8..10)?, text.get(10..12)?, text.get(12..)?].join(":");
    let time = humantime::parse_rfc3339(&format!("{date}T{time}")).ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

/// Takes the next element if it has this tag, and returns its contents.
fn expect<'a>(bytes: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (found, contents) = element(bytes)?;
    if found == tag { Some(contents) } else { None }
}

/// Takes the next element, and returns its tag and its contents.
fn element<'a>(bytes: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let &tag = bytes.split_off_first()?;
    let &first = bytes.split_off_first()?;
    let len = if first < 0x80 {
        usize::from(first)
    } else {
        let digits = bytes.split_off(..usize::from(first & 0x7f))?;
        digits.iter().try_fold(0_usize, |len, &digit| Some(len.checked_mul(256)? + usize::from(digit)))?
    };
    Some((tag, bytes.split_off(..len)?))
}

#[cfg(test)]
mod tests {
    use dkvs_core::utc;

    use super::*;

    #[test]
    fn both_forms_of_a_time_are_read_and_no_damage_panics() {
        for year in [1999, 2049, 2050] {
            let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 3, 4);
            let made = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let der = made.der();
            assert_eq!(not_after(der).map(utc::format), Some(format!("{year}-03-04T00:00:00Z")));
            for offset in 0..der.len() {
                assert_eq!(not_after(&der[..offset]), None);
                let mut corrupt = der.to_vec();
                corrupt[offset] ^= 0x88;
                let _any_result = not_after(&corrupt);
            }
        }
    }
}
