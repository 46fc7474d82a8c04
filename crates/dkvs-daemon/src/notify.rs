//! Reports the server's state to systemd, for a unit with `Type=notify`. See sd_notify(3).
//!
//! Without `NOTIFY_SOCKET` nothing is sent. A failed notification is logged, and never stops the server.
//! The crate `sd-notify` has no timeout for a send, so a full socket would block the server.

use std::ffi::OsStr;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{io, thread};

const SOCKET: &str = "NOTIFY_SOCKET";

/// The time between two extensions of the start timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
/// Each extension outlasts several intervals, because a migration may starve the machine.
const EXTENSION: Duration = Duration::from_secs(60);
/// The timeout of a notification, so that a full socket cannot hold up a stop.
const SEND_TIME_MAX: Duration = Duration::from_secs(5);

/// A guard that extends the start timeout until it is dropped. A migration takes longer the more data there is.
pub(crate) struct Starting {
    _ends: Sender<()>,
}

pub(crate) fn starting() -> Option<Starting> {
    std::env::var_os(SOCKET)?;
    let extend = || send(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
    extend();
    let (ends, ended) = mpsc::channel();
    let repeat = move || {
        while ended.recv_timeout(EXTEND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            extend();
        }
    };
    if let Err(error) = thread::Builder::new().name("notify".into()).spawn(repeat) {
        tracing::warn!(%error, "systemd may end a long start");
    }
    Some(Starting { _ends: ends })
}

pub(crate) fn ready() {
    send("READY=1");
}

/// Reports that a reload has begun. It must be followed by [`ready`].
pub(crate) fn reloading() {
    send("RELOADING=1");
}

pub(crate) fn stopping() {
    send("STOPPING=1");
}

fn send(message: &str) {
    let Some(path) = std::env::var_os(SOCKET).filter(|path| !path.is_empty()) else { return };
    let sent = UnixDatagram::unbound().and_then(|socket| {
        socket.set_write_timeout(Some(SEND_TIME_MAX))?;
        socket.send_to_addr(message.as_bytes(), &address(&path)?)
    });
    if let Err(error) = sent {
        tracing::warn!(%error, socket = %path.display(), state = message, "cannot notify systemd");
    }
}

fn address(path: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = path.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(path)
}
