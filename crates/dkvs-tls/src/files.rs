//! Reads a certificate and its private key.
//!
//! CAs and tools produce many formats, and rustls accepts few. For the others, the error names the format and the
//! command that converts it.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dkvs_core::text;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, InconsistentKeys};

use crate::TlsError;

pub(crate) struct Files {
    pub(crate) certificate: PathBuf,
    pub(crate) private_key: PathBuf,
}

/// Markers to look for in a PEM file that has no certificate, each with its diagnosis.
const NO_CERTIFICATE: &[(&str, &str)] = &[
    (
        "CERTIFICATE REQUEST-",
        "it is a request for a certificate (CSR): use the certificate that was issued for it",
    ),
    ("BEGIN PKCS7-", "it is a PKCS#7 bundle: convert it with openssl pkcs7 -print_certs -in FILE"),
    ("TRUSTED CERTIFICATE-", "it is in OpenSSL's trusted form: convert it with openssl x509 -in FILE"),
    ("PRIVATE KEY-", "it has a private key and no certificate: are tls_cert and tls_key swapped?"),
    ("PUBLIC KEY-", "it has a public key and no certificate: use the certificate that was issued for it"),
];

/// Markers to look for in a PEM file that has no usable private key, each with its diagnosis.
const NO_PRIVATE_KEY: &[(&str, &str)] = &[
    ("ENCRYPTED", "the key is encrypted with a passphrase: decrypt it with openssl pkey -in FILE"),
    ("OPENSSH PRIVATE KEY-", "it is an SSH key: use the key with which the certificate was requested"),
    ("DSA PRIVATE KEY-", KEY_KINDS),
    ("PUBLIC KEY-", "it has a public key: use the private one"),
    ("CERTIFICATE-", "it has a certificate and no private key: are tls_cert and tls_key swapped?"),
];

const KEY_KINDS: &str = "this kind of key is not supported: use RSA with 2048 to 4096 bits, ECDSA with the named \
                         curve P-256 or P-384, or Ed25519";

const BINARY: &str = "it is binary (DER or PKCS#12), not PEM: convert it with openssl x509 -inform der, openssl \
                      pkey -inform der or openssl pkcs12 -nodes";

const VERSION_1: &str = "it is an X.509 version 1 certificate, which is not supported: issue it again with an \
                         extension such as subjectAltName, which makes it version 3";

const MISMATCH: &str = "its first certificate does not belong to the private key: put the server's own \
                        certificate first, and use the key with which it was requested";

impl Files {
    pub(crate) fn read(&self, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, TlsError> {
        let Self { certificate, private_key } = self;
        let bad_certificate = |error| TlsError::Certificate { path: certificate.clone(), error };
        let bad_key = |error| TlsError::PrivateKey { path: private_key.clone(), error };
        let chain = read_pem(certificate).map_err(pem::Error::Io).map_err(bad_certificate)?;
        let key = read_pem(private_key).map_err(pem::Error::Io).map_err(bad_key)?;

        let text = pem_text(&chain).map_err(|reason| self.unsupported_certificate(&reason))?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        let chain = chain.map_err(bad_certificate)?;
        if chain.is_empty() {
            let reason = found(&text, NO_CERTIFICATE).unwrap_or("it has no line -----BEGIN CERTIFICATE-----");
            return Err(self.unsupported_certificate(reason));
        }

        let text = pem_text(&key).map_err(|reason| self.unsupported_key(&reason))?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
            let is_absent = matches!(error, pem::Error::NoItemsFound);
            match found(&text, NO_PRIVATE_KEY) {
                Some(reason) => self.unsupported_key(reason),
                None if is_absent => self.unsupported_key("it has no line -----BEGIN PRIVATE KEY-----"),
                None => bad_key(error),
            }
        })?;
        let key = provider.key_provider.load_private_key(key).map_err(|_| self.unsupported_key(KEY_KINDS))?;

        let pair = CertifiedKey::new(chain, key);
        match pair.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(Arc::new(pair)),
            Err(rustls::Error::InconsistentKeys(_)) => Err(self.unsupported_certificate(MISMATCH)),
            // rustls has no variant for this, and only wraps webpki's error.
            Err(error) if format!("{error:?}").contains("UnsupportedCertVersion") => {
                Err(self.unsupported_certificate(VERSION_1))
            }
            Err(error) => Err(TlsError::Unfit { path: certificate.clone(), error }),
        }
    }

    fn unsupported_certificate(&self, reason: &str) -> TlsError {
        unsupported("certificate", &self.certificate, reason)
    }

    fn unsupported_key(&self, reason: &str) -> TlsError {
        unsupported("private key", &self.private_key, reason)
    }
}

fn unsupported(what: &'static str, path: &Path, reason: &str) -> TlsError {
    TlsError::Unsupported { what, path: path.into(), reason: reason.into() }
}

/// The text of a PEM file, without byte order marks and indentation. Comments in it may be in any encoding.
fn pem_text(bytes: &[u8]) -> Result<String, String> {
    text::check_start(bytes).map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(bytes);
    // DER begins with the tag of a sequence.
    if bytes.starts_with(b"\x30") && text.contains('\x02') {
        return Err(BINARY.into());
    }
    // `cat` joins two sections on one line if the first file has no final newline.
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text::lines(&text).flat_map(|line| [line.trim(), "\n"]).collect())
}

fn found(text: &str, marks: &[(&str, &'static str)]) -> Option<&'static str> {
    marks.iter().find(|(mark, _)| text.contains(mark)).map(|&(_, reason)| reason)
}

/// Reads at most 4 MiB of a file, which is more than any certificate chain needs. So a wrong file cannot fill the
/// memory.
fn read_pem(path: &Path) -> std::io::Result<Vec<u8>> {
    const LEN_MAX: u64 = 4 << 20;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(LEN_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use crate::Tls;

    /// From `openssl x509 -req` without extensions.
    const VERSION_1: &str = "\
-----BEGIN CERTIFICATE-----
MIIBETCBuQIUBcc5m4LknvWesEvED9Nvl5Wd70IwCgYIKoZIzj0EAwIwDDEKMAgG
A1UEAwwBeDAeFw0yNjEyMjUyMTE2NDNaFw0yNzAxMjQyMTE2NDNaMAwxCjAIBgNV
BAMMAXgwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAARg2lXB1K2zWFxq9Y66cMX6
kU+j1J+w/YW/qRBWBvBbOQsmEH0QqCMcoFFYHiXI3RW6IYkVUpCZgZWxYg2tr+AT
MAoGCCqGSM49BAMCA0cAMEQCIFCYqQeDm2JGEwtDWEJRjho+sAozxTCwQwsh6ZN0
9hXrAiAgD5ptMs6Je4sDuqe58CUqENY19ENQO3PkBm4Qdx2Ebw==
-----END CERTIFICATE-----
";

    fn read(certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<usize, String> {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["tls.crt", "tls.key"].map(|name| directory.path().join(name));
        std::fs::write(&paths[0], certificate).unwrap();
        std::fs::write(&paths[1], key).unwrap();
        let tls = Tls::read(&paths[0], &paths[1]).map_err(|error| error.to_string())?;
        Ok(tls.present.0.read().cert.len())
    }

    #[test]
    fn pem_is_read_however_it_was_saved() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let ways: [fn(&str) -> String; 4] = [
            |pem| format!("\u{feff}{pem}"),
            |pem| pem.replace('\n', "\r\n"),
            |pem| pem.replace('\n', "\r"),
            |pem| pem.lines().flat_map(|line| ["    ", line, " \n"]).collect(),
        ];
        for save in ways {
            assert_eq!(read(save(&certificate), save(&key)), Ok(1), "{:?}", save(&certificate));
        }
        assert_eq!(read(certificate.trim_end().repeat(2), &key), Ok(2));
        let both = format!("{key}{certificate}");
        assert_eq!(read(&both, &both), Ok(1));
    }

    #[test]
    fn other_forms_are_named() {
        let make = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let made = make();
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let section = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
        let utf16: Vec<u8> = format!("\u{feff}{key}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (result, part) in [
            (read(made.cert.der(), &key), "tls.crt: it is binary (DER"),
            (read(&certificate, made.signing_key.serialize_der()), "tls.key: it is binary (DER"),
            (read(&certificate, utf16), "tls.key: it is saved as UTF-16"),
            (read(&key, &certificate), "swapped"),
            (read(VERSION_1, &key), "X.509 version 1"),
            (read("", &key), "no line -----BEGIN CERTIFICATE"),
            (read(section("CERTIFICATE REQUEST"), &key), "(CSR)"),
            (read(section("PKCS7"), &key), "PKCS#7"),
            (read(&certificate, section("ENCRYPTED PRIVATE KEY")), "passphrase"),
            (read(&certificate, section("OPENSSH PRIVATE KEY")), "SSH key"),
            (read(&certificate, section("PRIVATE KEY")), "tls.key: this kind of key is not supported"),
            (read(make().cert.pem() + &certificate, &key), "own certificate first"),
        ] {
            assert!(result.as_ref().is_err_and(|error| error.contains(part)), "{part}: {result:?}");
        }
    }
}
