//! Opens a TCP connection to Redis, with TLS if its URL asks for that.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio_io_timeout::TimeoutReader;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use super::url::RedisUrl;
use crate::error::Error;
use crate::terminal::read_file;

/// The longest PEM file. A system's CA bundle has about 200 kB.
const PEM_LEN_MAX: usize = 4 << 20;

const BUFFER_LEN: usize = 64 << 10;

/// The longest wait for the next byte of a reply. Redis sends nothing while it reads a large collection.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The PEM files for `rediss://`.
pub struct TlsFiles {
    /// The authorities to trust instead of the system's.
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub cert_key: Option<PathBuf>,
}

pub(super) struct RedisSocket {
    pub(super) reader: BufReader<Pin<Box<dyn AsyncRead>>>,
    pub(super) writer: Box<dyn AsyncWrite + Unpin>,
    /// Whether some replies are unread, which a later command would take for its own.
    pub(super) is_out_of_step: bool,
}

pub(super) struct Certificates {
    /// The host that the user has named. All nodes of a Redis Cluster may share its certificate.
    seed_host: String,
    /// The trusted certificate authorities. `None` for the system's.
    authorities: Option<Vec<CertificateDer<'static>>>,
    client: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

impl RedisSocket {
    pub(super) async fn open(url: &RedisUrl, certificates: &Certificates) -> io::Result<Self> {
        match Self::open_as(&url.host, url, certificates).await {
            Err(error) if certificate_error(&error).is_some() && url.host != certificates.seed_host => {
                Self::open_as(&certificates.seed_host, url, certificates).await.or(Err(error))
            }
            opened => opened,
        }
    }

    /// Expects a certificate for `name`.
    async fn open_as(name: &str, url: &RedisUrl, certificates: &Certificates) -> io::Result<Self> {
        let tcp = TcpStream::connect((url.host.as_str(), url.port)).await?;
        tcp.set_nodelay(true)?;
        if !url.is_tls {
            return Ok(Self::of(tcp));
        }
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(certificates.config()?));
        Ok(Self::of(connector.connect(name, tcp).await?))
    }

    fn of(socket: impl AsyncRead + AsyncWrite + 'static) -> Self {
        let (reader, writer) = tokio::io::split(socket);
        let mut reader = TimeoutReader::new(reader);
        reader.set_timeout(Some(SILENCE_MAX));
        Self {
            reader: BufReader::with_capacity(BUFFER_LEN, Box::pin(reader)),
            writer: Box::new(writer),
            is_out_of_step: false,
        }
    }
}

impl Certificates {
    pub(super) fn read(files: &TlsFiles, seed_host: &str) -> Result<Self, Error> {
        let authorities = files.cacert.as_deref().map(|path| pem(path, "certificate")).transpose()?;
        let client = match (&files.cert, &files.cert_key) {
            (Some(cert), Some(key)) => {
                Some((pem(cert, "certificate")?, pem(key, "unencrypted private key")?.remove(0)))
            }
            _ => None,
        };
        Ok(Self { seed_host: seed_host.into(), authorities, client })
    }

    fn config(&self) -> io::Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        if let Some(authorities) = &self.authorities {
            authorities
                .iter()
                .try_for_each(|authority| roots.add(authority.clone()))
                .map_err(io::Error::other)?;
        } else {
            let mut system = rustls_native_certs::load_native_certs();
            if system.certs.is_empty()
                && let Some(error) = system.errors.pop()
            {
                return Err(io::Error::other(error));
            }
            roots.add_parsable_certificates(system.certs);
        }
        #[expect(deprecated, reason = "the rest of DKVS uses ring too")]
        let provider = tokio_rustls::rustls::crypto::ring::default_provider();
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots);
        match &self.client {
            Some((chain, key)) => {
                config.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(io::Error::other)
            }
            None => Ok(config.with_no_client_auth()),
        }
    }
}

/// Why a connection has failed. A refused certificate gets its cure.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors are rare, and rustls words them")]
pub(super) fn explained(error: &io::Error, url: &RedisUrl) -> String {
    use CertificateError as Refusal;
    if url.is_tls && error.kind() == io::ErrorKind::TimedOut {
        return format!("{error}; if it has no TLS, use redis://");
    }
    let Some(refusal) = certificate_error(error) else { return error.to_string() };
    let host = &url.host;
    let reason = match refusal {
        Refusal::UnknownIssuer | Refusal::BadSignature => {
            "comes from an authority that is not trusted; name the certificate of its authority with --cacert"
                .into()
        }
        Refusal::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            // rustls words each like `DnsName("example.com")`.
            let names = presented.iter().map(|name| name.split_once('(').map_or(&**name, |(_, name)| name));
            let names = Vec::from_iter(names.map(|name| name.trim_matches(['"', ')']))).join(", ");
            format!("is for {names}, and not for {host}; use such a name in the URL")
        }
        Refusal::NotValidForName | Refusal::NotValidForNameContext { .. } => {
            format!(
                "names no host, because a common name does not count; issue one with {host} in its subjectAltName"
            )
        }
        Refusal::Expired | Refusal::ExpiredContext { .. } => {
            "has expired; renew it, or set this machine's clock".into()
        }
        Refusal::NotValidYet | Refusal::NotValidYetContext { .. } => {
            "is not valid yet; set this machine's clock".into()
        }
        Refusal::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
            "is that of an authority (CA:TRUE), and not of a server; issue one with CA:FALSE and a \
             subjectAltName"
                .into()
        }
        Refusal::Other(other) if other.to_string().contains("UnsupportedCertVersion") => {
            format!(
                "is of X.509 version 1, which cannot name hosts; issue one with {host} in its subjectAltName"
            )
        }
        other => format!("is refused: {other}"),
    };
    format!("its certificate {reason}")
}

fn certificate_error(error: &io::Error) -> Option<&CertificateError> {
    let rustls::Error::InvalidCertificate(error) = error.get_ref()?.downcast_ref()? else { return None };
    Some(error)
}

/// Reads a file that must have at least one `T`. Otherwise the mistake would only show as a failed handshake.
fn pem<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, Error> {
    let bytes = read_file(path, PEM_LEN_MAX).map_err(Error::Usage)?;
    match T::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) | Err(_) => Err(Error::Usage(format!("{} has no {what} in the PEM format", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_from_a_silent_server_fails() {
        let (ours, _theirs) = duplex(1);
        let mut socket = RedisSocket::of(ours);
        let read = tokio::time::timeout(2 * SILENCE_MAX, socket.reader.read_u8()).await;
        assert_eq!(read.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
