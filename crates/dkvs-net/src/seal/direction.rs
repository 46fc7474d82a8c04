//! The two directions of a *channel*, the encrypted connection that one handshake sets up. Each direction has a key of
//! its own.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dkvs_auth::{Credential, DatabaseLimit, Role};
use dkvs_proto::datagram::{DatagramKind, HEADER_LEN, Header, TAG_LEN};
use tokio::time::Instant;

use super::handshake::{ChannelKeys, Introduction};
use super::key::SealKey;
use super::window::Window;
use crate::rpc::lease::KnownClock;

/// A channel's datagrams are rejected after this long.
pub(crate) const CHANNEL_LIFE: Duration = Duration::from_secs(60);

/// The sender of a datagram, as its channel knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    /// The random id that its process drew at startup.
    pub(crate) session: u64,
    pub(crate) role: Role,
    pub(crate) limit: Option<DatabaseLimit>,
}

impl Sender {
    pub(super) fn new(session: u64, credential: &Credential) -> Self {
        Self { session, role: credential.role(), limit: credential.limit() }
    }
}

/// *Seals*, or encrypts and authenticates, the datagrams to one address.
pub(crate) struct Sealer {
    key: Arc<SealKey>,
    receiver: u32,
    counter: u64,
    /// The local address to send from. The peer accepts the datagrams only from there.
    pub(crate) local: Option<IpAddr>,
}

impl Sealer {
    #[cfg(test)]
    pub(crate) fn new(key: SealKey, receiver: u32) -> Self {
        Self { key: Arc::new(key), receiver, counter: 0, local: None }
    }

    /// Seals a datagram in place. The caller leaves space for the header and the tag.
    pub(crate) fn seal(&mut self, datagram: &mut [u8]) {
        let Self { key, receiver, counter, .. } = self;
        let header = Header { kind: DatagramKind::Sealed, receiver: *receiver, counter: *counter }.to_bytes();
        let text_end = datagram.len() - TAG_LEN;
        let tag = key.seal(*counter, &header, &mut datagram[HEADER_LEN..text_end]);
        datagram[..HEADER_LEN].copy_from_slice(&header);
        datagram[text_end..].copy_from_slice(&tag);
        *counter += 1;
    }
}

/// One direction of a channel: from a peer to this port.
pub(super) struct Incoming {
    pub(super) from: SocketAddr,
    /// The credential of the side that began the handshake.
    pub(super) credential: Arc<Credential>,
    pub(super) key: SealKey,
    pub(super) window: Window,
    pub(super) sender: Sender,
    pub(super) made: Instant,
    /// The other direction, until the caller has proved its address.
    pub(super) half_open: Option<Outgoing>,
}

/// One direction of a channel: from this port to a peer.
pub(super) struct Outgoing {
    pub(super) credential: Arc<Credential>,
    pub(super) key: Arc<SealKey>,
    pub(super) receiver: u32,
    pub(super) sent: u64,
    pub(super) session: u64,
    /// The estimate of the peer's lease clock; `None` for a client-only peer.
    pub(super) clock: Option<KnownClock>,
    /// When this side began or answered the handshake. The peer's process was alive at some time after this.
    pub(super) made: Instant,
    /// When the peer's first message on this channel arrived. Its process had started before this.
    pub(super) opened: Instant,
    /// The address under which the peer knows this port, if the port has several.
    pub(super) local: Option<IpAddr>,
}

impl Outgoing {
    /// A sealer for this channel, whose first nonce is `counter`.
    pub(super) fn sealer(&self, counter: u64) -> Sealer {
        Sealer { key: self.key.clone(), receiver: self.receiver, counter, local: self.local }
    }

    pub(super) fn lives(&self, now: Instant) -> bool {
        now - self.made < CHANNEL_LIFE
    }
}

/// Builds both directions of a channel from the peer's introduction, which has arrived at `now`.
pub(super) fn directions(
    from: SocketAddr,
    credential: Credential,
    peer: Introduction,
    ChannelKeys { seal, open }: ChannelKeys,
    made: Instant,
    now: Instant,
) -> (Incoming, Outgoing) {
    let Introduction { index, session, clock } = peer;
    let sender = Sender::new(session, &credential);
    let credential = Arc::new(credential);
    let incoming = Incoming {
        from,
        credential: credential.clone(),
        key: open,
        window: Window::new(),
        sender,
        made,
        half_open: None,
    };
    let clock = (clock != 0).then(|| KnownClock::told(clock, now));
    let key = Arc::new(seal);
    let outgoing = Outgoing {
        credential,
        key,
        receiver: index,
        sent: 0,
        session,
        clock,
        made,
        opened: now,
        local: None,
    };
    (incoming, outgoing)
}
