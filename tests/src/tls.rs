//! A certificate for the front ends, and a client that trusts it.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::time_provider::TimeProvider;
use tokio_rustls::rustls::{self, ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// Makes `tls.crt` and `tls.key` for this machine. Returns the certificate, which clients have to trust.
pub fn write_certificate(directory: &Path) -> CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()])
        .expect("a certificate");
    fs::write(directory.join("tls.crt"), made.cert.pem()).expect("the directory can be written");
    fs::write(directory.join("tls.key"), made.signing_key.serialize_pem())
        .expect("the directory can be written");
    made.cert.der().clone()
}

/// Sends bytes over TLS, and returns everything that comes until the connection is closed. The certificate may have
/// expired.
pub fn ask_encrypted(
    to: SocketAddr,
    trusted: &CertificateDer<'static>,
    request: &str,
) -> std::io::Result<String> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).expect("a certificate");
    #[expect(deprecated, reason = "as in dkvs-tls")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("a protocol");
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.time_provider = Arc::new(LongAgo);
    let client =
        ClientConnection::new(Arc::new(config), "localhost".try_into().expect("a name")).expect("a client");
    let mut stream = StreamOwned::new(client, TcpStream::connect(to)?);
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// A clock in the year 2001, when all certificates of tests are valid.
#[derive(Debug)]
struct LongAgo;

impl TimeProvider for LongAgo {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(1_000_000_000)))
    }
}
