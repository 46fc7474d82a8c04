//! TLS 1.2 and 1.3 for the front ends.
//!
//! ```text
//!   certificate, private key ──> Tls ──> open ──> Stream ──> front end, the same with or without TLS
//! ```
//! [`Tls::read_again`] reloads the certificate while the front end is serving. Open connections are not affected.
//!
//! This is a crate of its own, apart from `dkvs-auth`, so that the client library does not depend on rustls.
//!
//! Servers do not use TLS among themselves: they authenticate with the cluster key. Client certificates are not
//! supported, because clients have credentials.

mod expiry;
mod files;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dkvs_core::causal::hlc::WallMs;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use self::files::Files;

/// Why a certificate or its private key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file with the certificate cannot be read.
    #[error("cannot read the certificate in {}: {error}", path.display())]
    Certificate {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: pem::Error,
    },
    /// The file with the private key cannot be read.
    #[error("cannot read the private key in {}: {error}", path.display())]
    PrivateKey {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: pem::Error,
    },
    /// A file is readable, but its contents are of the wrong kind or format.
    #[error("cannot use the {what} in {}: {reason}", path.display())]
    Unsupported {
        /// `certificate` or `private key`.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// What the file contains, and the remedy.
        reason: String,
    },
    /// rustls rejects the certificate with this key.
    #[error("cannot use the certificate in {} with its private key: {error}", path.display())]
    Unfit {
        /// The file with the certificate.
        path: PathBuf,
        /// The reason.
        error: rustls::Error,
    },
}

/// A front end's certificate and TLS settings. Clones share them.
#[derive(Clone)]
pub struct Tls {
    files: Arc<Files>,
    present: Arc<Present>,
    acceptor: TlsAcceptor,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tls({})", self.files.certificate.display())
    }
}

/// The certificate for new connections.
#[derive(Debug)]
struct Present(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for Present {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().clone())
    }
}

/// The crypto provider: `ring`, which the rest of DKVS uses too.
#[expect(
    deprecated,
    reason = "it has no key exchange against quantum computers, and neither has the rest of DKVS"
)]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

impl Tls {
    /// Reads a certificate chain and its private key. Both files are PEM.
    ///
    /// # Errors
    /// [`TlsError`] names the file.
    pub fn read(certificate: &Path, private_key: &Path) -> Result<Self, TlsError> {
        let files = Files { certificate: certificate.into(), private_key: private_key.into() };
        let provider = Arc::new(provider());
        let present = Arc::new(Present(RwLock::new(files.read(&provider)?)));
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.map_err(|error| TlsError::Unfit { path: certificate.into(), error })?;
        let config = config.with_no_client_auth().with_cert_resolver(present.clone());
        Ok(Self { files: Arc::new(files), present, acceptor: Arc::new(config).into() })
    }

    /// Reloads both files. New connections get the new certificate.
    ///
    /// # Errors
    /// [`TlsError`] names the file. The previous certificate stays in use.
    pub fn read_again(&self) -> Result<(), TlsError> {
        let newer = self.files.read(self.acceptor.config().crypto_provider())?;
        *self.present.0.write() = newer;
        Ok(())
    }

    /// When the current leaf certificate expires; `None` if its date is malformed. The rest of the chain is ignored,
    /// because a client may find a path around an expired intermediate.
    #[must_use]
    pub fn expires(&self) -> Option<WallMs> {
        expiry::not_after(self.present.0.read().cert.first()?)
    }
}

/// A client's connection: plain on the left, and protected by TLS on the right.
pub type Stream<T> = Either<T, Box<TlsStream<T>>>;

/// Runs the TLS handshake if `tls` is given. There is no timeout, so the caller must set one.
///
/// # Errors
/// The client speaks no TLS, or does not trust the certificate.
pub async fn open<T: AsyncRead + AsyncWrite + Unpin>(stream: T, tls: Option<&Tls>) -> io::Result<Stream<T>> {
    match tls {
        None => Ok(Either::Left(stream)),
        // The handshake's future is boxed, because it is far larger than an open connection.
        Some(tls) => Ok(Either::Right(Box::new(Box::pin(tls.acceptor.accept(stream)).await?))),
    }
}

/// The connection below any TLS.
pub fn transport<T>(stream: &Stream<T>) -> &T {
    match stream {
        Either::Left(stream) => stream,
        Either::Right(stream) => stream.get_ref().0,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_that_do_not_fit_are_refused_and_leave_the_certificate_before() {
        let directory = tempfile::tempdir().unwrap();
        let [certificate, private_key] = ["tls.crt", "tls.key"].map(|name| directory.path().join(name));
        let make = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (first, second) = (make(), make());
        let read = || Tls::read(&certificate, &private_key).map_err(|error| error.to_string());
        assert!(read().unwrap_err().starts_with("cannot read the certificate in "));
        fs::write(&certificate, first.cert.pem()).unwrap();
        assert!(read().unwrap_err().starts_with("cannot read the private key in "));
        fs::write(&private_key, second.signing_key.serialize_pem()).unwrap();
        assert!(read().unwrap_err().starts_with("cannot use the certificate in "));
        fs::write(&private_key, first.signing_key.serialize_pem()).unwrap();
        let tls = read().unwrap();

        let present = || tls.present.0.read().cert[0].to_vec();
        fs::write(&certificate, second.cert.pem()).unwrap();
        assert!(tls.read_again().is_err());
        assert_eq!(present(), first.cert.der().to_vec());
        fs::write(&private_key, second.signing_key.serialize_pem()).unwrap();
        tls.read_again().unwrap();
        assert_eq!(present(), second.cert.der().to_vec());
    }
}
