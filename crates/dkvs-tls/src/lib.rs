//! Encrypted connections for the doors: TLS 1.2 and 1.3.
//!
//! ```text
//!   certificate, private key ──> Tls ──> Stream::open ──> Stream ──> a door, which reads and writes as ever
//! ```
//! Certificates expire, so [`Tls::read_again`] replaces one while the door is open. Connections that are open go on
//! with the certificate that they began with.
//!
//! The servers themselves do not use TLS among each other: they share a secret instead of certificates.
//! It leaves out certificates of clients, who have credentials.

mod expiry;
mod files;

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};

use dkvs_core::causal::hlc::WallMs;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_rustls::server::TlsStream;

use self::files::Files;

/// Why a door cannot encrypt.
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
    /// A file was read, and has something else than a door needs.
    #[error("cannot use the {what} in {}: {reason}", path.display())]
    Unsupported {
        /// `certificate` or `private key`.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// What it has, and what to do.
        reason: String,
    },
    /// The files were read, and cannot be used together.
    #[error("cannot use the certificate in {} with its private key: {error}", path.display())]
    Unfit {
        /// The file with the certificate.
        path: PathBuf,
        /// The reason.
        error: rustls::Error,
    },
}

/// The certificate of a door. Clones share it.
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
        Some(self.0.read().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

/// The same library as everywhere in DKVS.
#[expect(
    deprecated,
    reason = "it has no key exchange against quantum computers, and neither has the rest of DKVS"
)]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

impl Tls {
    /// Reads a certificate, with those between it and its authority, and its private key. Both files are PEM.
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

    /// Reads the files again, for all connections that open from now on.
    ///
    /// # Errors
    /// [`TlsError`] names the file. Then the certificate before stays.
    pub fn read_again(&self) -> Result<(), TlsError> {
        let newer = self.files.read(self.acceptor.config().crypto_provider())?;
        *self.present.0.write().unwrap_or_else(PoisonError::into_inner) = newer;
        Ok(())
    }

    /// When the present certificate expires; `None` if its date is malformed. The rest of its chain does not count,
    /// because a client may know a way around an expired link.
    #[must_use]
    pub fn expires(&self) -> Option<WallMs> {
        expiry::not_after(self.present.0.read().unwrap_or_else(PoisonError::into_inner).cert.first()?)
    }
}

/// A connection of a client.
#[derive(Debug)]
pub enum Stream<T> {
    /// A stream that anybody on the way can read and change.
    Plain(T),
    /// A stream that nobody on the way can read or change.
    Encrypted(Box<TlsStream<T>>),
}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream<T> {
    /// Agrees with the client on encryption, if the door has a certificate. This takes as long as the client likes.
    ///
    /// # Errors
    /// The client speaks no TLS, or does not trust the certificate.
    pub async fn open(stream: T, tls: Option<&Tls>) -> io::Result<Self> {
        match tls {
            None => Ok(Self::Plain(stream)),
            // Boxed, as it is far larger than a connection that is open.
            Some(tls) => Ok(Self::Encrypted(Box::new(Box::pin(tls.acceptor.accept(stream)).await?))),
        }
    }

    /// The connection beneath.
    pub fn get_ref(&self) -> &T {
        match self {
            Self::Plain(stream) => stream,
            Self::Encrypted(stream) => stream.get_ref().0,
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Encrypted(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Encrypted(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Encrypted(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Encrypted(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Encrypted(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Encrypted(stream) => Pin::new(stream).poll_shutdown(cx),
        }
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

        let present = || tls.present.0.read().unwrap().cert[0].to_vec();
        fs::write(&certificate, second.cert.pem()).unwrap();
        assert!(tls.read_again().is_err());
        assert_eq!(present(), first.cert.der().to_vec());
        fs::write(&private_key, second.signing_key.serialize_pem()).unwrap();
        tls.read_again().unwrap();
        assert_eq!(present(), second.cert.der().to_vec());
    }
}
