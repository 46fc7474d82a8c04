//! A client of the HTTP front end that sends exactly the given bytes, and a fleet that serves HTTP.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::fleet::Fleet;
use crate::free_ports;
use crate::processes::binary;

/// Longer than any answer takes, also on a slow machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// An HTTP response.
#[derive(Debug)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    /// All headers, with their names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl HttpAnswer {
    /// The value of a header; empty if there is none.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// When it is none.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Sends a request such as `GET /health`, and reads the answer.
///
/// # Panics
/// When there is no answer, or it is not HTTP.
#[must_use]
pub fn http(to: SocketAddr, request: &str, headers: &[(&str, &str)], body: &[u8]) -> HttpAnswer {
    let mut stream = TcpStream::connect(to).expect("the front end listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    let has_host = headers.iter().any(|(name, _)| *name == "host");
    let host = if has_host { String::new() } else { format!("host: {to}\r\n") };
    let is_chunked = headers.iter().any(|(name, _)| *name == "transfer-encoding");
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let len = if is_chunked { String::new() } else { format!("content-length: {}\r\n", body.len()) };
    let head = format!("{request} HTTP/1.1\r\n{host}{headers}connection: close\r\n{len}\r\n");
    stream.write_all(&[head.as_bytes(), body].concat()).expect("even a refused request is read");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the connection ends without a reset");
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let end = end.unwrap_or_else(|| panic!("{request}: {:?}", String::from_utf8_lossy(&answer)));
    let head = String::from_utf8_lossy(&answer[..end]).into_owned();
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect("a status line");
    let header = |line: &str| {
        let (name, value) = line.split_once(':').expect("a header");
        (name.to_ascii_lowercase(), value.trim().to_owned())
    };
    HttpAnswer { status, headers: lines.map(header).collect(), body: answer[end + 4..].to_vec() }
}

/// A fleet of three running servers, each with an HTTP front end, and the addresses of the front ends.
#[must_use]
pub fn fleet_with_front_ends(directory: &Path, settings: &str) -> (Fleet, Vec<SocketAddr>) {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 3, settings);
    let front_ends: Vec<SocketAddr> =
        free_ports(3).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
    for (server, front_end) in front_ends.iter().enumerate() {
        fleet.configure(server, &format!("http = \"{front_end}\""));
    }
    fleet.start(&fleet.all());
    (fleet, front_ends)
}
