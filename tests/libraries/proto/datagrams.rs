//! The header and the contents of a datagram.

use dkvs_proto::datagram::{DatagramError, DatagramKind, HEADER_LEN, Header, read_contents};
use dkvs_proto::frame::{Frame, Kind, OLDEST_LEN};

#[test]
fn a_header_has_the_documented_layout_and_reads_back() {
    let header = Header { kind: DatagramKind::Sealed, receiver: 0x0102_0304, counter: 7 };
    let bytes = header.to_bytes();
    assert_eq!(bytes, *b"DK\x02\x03\x01\x02\x03\x04\0\0\0\0\0\0\0\x07");
    assert_eq!(Header::parse(&bytes), Ok(header));
    for kind in [DatagramKind::Hello, DatagramKind::Answer] {
        let header = Header::handshake(kind, 9);
        assert_eq!(Header::parse(&header.to_bytes()), Ok(header));
    }
}

#[test]
fn bytes_of_others_are_refused_by_name() {
    let mut bytes = Header::handshake(DatagramKind::Hello, 0).to_bytes();
    for len in 0..HEADER_LEN {
        assert_eq!(Header::parse(&bytes[..len]), Err(DatagramError::Truncated), "{len} bytes");
    }
    assert_eq!(Header::parse(b"GET / HTTP/1.1\r\n"), Err(DatagramError::Magic));
    bytes[3] = 4;
    assert_eq!(Header::parse(&bytes), Err(DatagramError::Kind(4)));
    bytes[2] = 1;
    assert_eq!(Header::parse(&bytes), Err(DatagramError::Version(1)));
}

fn contents() -> Vec<u8> {
    let mut contents = 7_u64.to_be_bytes().to_vec();
    Frame { kind: Kind::AdminRequest, id: 7, expires: 1, body: &[1] }.write(&mut contents);
    Frame::answer(Kind::Working, 9, &[]).write(&mut contents);
    contents
}

#[test]
fn contents_read_back_without_their_padding() {
    for padding in [0, 1, 50] {
        let bytes = [contents(), vec![0; padding]].concat();
        let (oldest, frames) = read_contents(&bytes).unwrap();
        let ids: Vec<(Kind, u64, usize)> = frames.iter().map(|f| (f.kind, f.id, f.body.len())).collect();
        assert_eq!((oldest, &ids[..]), (7, &[(Kind::AdminRequest, 7, 1), (Kind::Working, 9, 0)][..]));
    }
    assert_eq!(read_contents(&[0; OLDEST_LEN]), Ok((0, Vec::new())));
}

#[test]
fn one_malformed_frame_spoils_all() {
    let good = contents();
    for bad in [
        &[0x7f; 20][..],
        &[Kind::Working as u8],
        &[Kind::Working as u8, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 1],
    ] {
        assert_eq!(read_contents(&[&good[..], bad].concat()), Err(DatagramError::Frame));
    }
    assert_eq!(read_contents(&good[..7]), Err(DatagramError::Truncated));
}
