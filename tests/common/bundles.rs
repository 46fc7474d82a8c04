//! Brings a bundle into use.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// Tries once to set a key in database 16.
pub(crate) fn write_to_bundle(redis: SocketAddr) {
    let mut client = TcpStream::connect(redis).unwrap();
    client.write_all(b"SELECT 16\r\nSET k v\r\nQUIT\r\n").unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();
}
