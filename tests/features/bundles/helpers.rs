//! Brings a bundle into use.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// Tries once to set two keys with one prefix in database 16.
pub(crate) fn write_to_bundle(redis: SocketAddr) {
    let mut client = TcpStream::connect(redis).unwrap();
    client.write_all(b"SELECT 16\r\nMSET k:1 v k:2 v\r\nQUIT\r\n").unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();
}
