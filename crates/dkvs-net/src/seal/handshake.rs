//! The two-message handshake that establishes a channel's keys. The caller sends a *hello*, and the server an *answer*.
//! In the hello, `secret` is the number of the cluster secret from which the caller's credential was derived.
//!
//! ```text
//!   hello:  header | secret u16 | role u8 | length u8 | [limit u64] name | Noise message 1
//!   answer: header | Noise message 2
//! ```
//! The length is that of limit and name. A credential's limit to some databases is marked in the role, so a server that
//! knows no limits ignores the hello.
//!
//! This is Noise NNpsk0 (Perrin 2018), with the credential as the pre-shared key. Only its holder can make a valid
//! hello, so a server rejects others before the costly Diffie-Hellman. Ephemeral keys on both sides give forward
//! secrecy: a stolen credential does not decrypt recorded traffic.
//!
//! Both messages carry an [`Introduction`]. The answer is shorter than the hello, which rules out amplification
//! attacks.

use dkvs_auth::{CLIENT_NAME_LEN_MAX, Credential, DatabaseLimit, KEY_LEN, Role};
use dkvs_proto::datagram::{DatagramKind, HEADER_LEN, Header, TAG_LEN};
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, HandshakeState};
use zeroize::Zeroizing;

use super::key::SealKey;
use super::simulated::NoCurve;

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";

const INTRODUCTION_LEN: usize = 20;

/// Bytes of each of the two Noise messages: a public key, and the sealed introduction.
const MESSAGE_LEN: usize = 32 + INTRODUCTION_LEN + TAG_LEN;

/// Added to the role of a hello that has a limit.
const HAS_LIMIT: u8 = 0x80;

/// Bytes of a hello between its header and the limit or name.
const CLAIM_LEN: usize = 4;

/// Bytes of a hello before the limit or name.
pub(crate) const CLAIM_END: usize = HEADER_LEN + CLAIM_LEN;

/// Bytes of an answer.
pub(crate) const ANSWER_LEN: usize = HEADER_LEN + MESSAGE_LEN;

/// Bytes of a hello without its limit and name.
pub(crate) const HELLO_LEN_MIN: usize = HEADER_LEN + CLAIM_LEN + MESSAGE_LEN;

const _: () = assert!(ANSWER_LEN <= HELLO_LEN_MIN, "an answer must not be longer than its hello");
const _: () =
    assert!(DatabaseLimit::LEN + CLIENT_NAME_LEN_MAX <= u8::MAX as usize, "the length must fit its field");

/// Random bytes for one side's ephemeral key. They must never be reused.
pub(crate) struct Ephemeral {
    pub(crate) bytes: Zeroizing<[u8; KEY_LEN]>,
    /// Whether to use [the simulated key exchange](super::simulated).
    pub(crate) is_simulated: bool,
}

/// What each side of a handshake says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Introduction {
    /// The index by which this side finds the channel's keys.
    pub(crate) index: u32,
    /// The random id that this side drew at startup.
    pub(crate) session: u64,
    /// A reading of this side's lease clock; 0 if it serves no requests.
    pub(crate) clock: u64,
}

impl Introduction {
    fn to_bytes(self) -> [u8; INTRODUCTION_LEN] {
        let mut bytes = [0; INTRODUCTION_LEN];
        bytes[..4].copy_from_slice(&self.index.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.session.to_be_bytes());
        bytes[12..].copy_from_slice(&self.clock.to_be_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8; INTRODUCTION_LEN]) -> Self {
        let number = |at: usize| bytes[at..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        let index = bytes.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        Self { index, session: number(4), clock: number(12) }
    }
}

pub(crate) struct ChannelKeys {
    pub(crate) seal: SealKey,
    pub(crate) open: SealKey,
}

/// A hello that waits for its answer.
pub(crate) struct Hello {
    noise: HandshakeState,
    datagram: Vec<u8>,
}

impl Hello {
    pub(crate) fn new(credential: &Credential, me: Introduction, ephemeral: Ephemeral) -> Self {
        let mut datagram = Header::handshake(DatagramKind::Hello, 0).to_bytes().to_vec();
        datagram.extend(credential.secret().to_be_bytes());
        datagram.push(credential.role() as u8 | credential.limit().map_or(0, |_| HAS_LIMIT));
        datagram.push(u8::try_from(limit_and_name_len(credential)).expect("names are short"));
        datagram.extend(credential.limit().into_iter().flat_map(DatabaseLimit::to_bytes));
        datagram.extend(credential.name().as_bytes());
        let mut noise = noise(credential, &datagram, ephemeral, true);
        let message =
            write(&mut noise, me).expect("a message of fixed length, in the order of the handshake");
        datagram.extend(message);
        Self { noise, datagram }
    }

    /// The bytes to send, and to retransmit until there is an answer.
    pub(crate) fn datagram(&self) -> &[u8] {
        &self.datagram
    }

    /// Reads an answer. `None` if it does not match this hello; the right one may still come.
    pub(crate) fn answered(&mut self, answer: &[u8]) -> Option<(Introduction, ChannelKeys)> {
        let peer = read(&mut self.noise, answer.get(HEADER_LEN..)?)?;
        let (seal, open) = split(&mut self.noise);
        Some((peer, ChannelKeys { seal, open }))
    }
}

/// The caller that a hello claims to come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim<'a> {
    pub(crate) secret: u16,
    pub(crate) role: Role,
    pub(crate) limit: Option<DatabaseLimit>,
    pub(crate) name: &'a str,
}

impl<'a> Claim<'a> {
    /// The length of the rest of a hello that starts with `begin`.
    pub(crate) fn rest_len(begin: &[u8; CLAIM_END]) -> usize {
        usize::from(begin[CLAIM_END - 1]) + MESSAGE_LEN
    }

    /// Reads the cleartext part of a hello. `None` if it is malformed.
    pub(crate) fn read(hello: &'a [u8]) -> Option<Self> {
        let (&[high, low, role, len], rest) = hello.get(HEADER_LEN..)?.split_first_chunk()?;
        let rest = rest.get(..len.into())?;
        let (limit, name) = if role & HAS_LIMIT == 0 {
            (None, rest)
        } else {
            let (limit, name) = rest.split_first_chunk()?;
            (Some(DatabaseLimit::from_bytes(*limit)?), name)
        };
        let role = Role::from_byte(role & !HAS_LIMIT)?;
        Some(Self {
            secret: u16::from_be_bytes([high, low]),
            role,
            limit,
            name: std::str::from_utf8(name).ok()?,
        })
    }
}

/// An authenticated hello.
pub(crate) struct TrustedHello {
    noise: HandshakeState,
    pub(crate) peer: Introduction,
}

impl TrustedHello {
    /// Authenticates a hello. `None` unless the holder of `credential` made it.
    pub(crate) fn read(hello: &[u8], credential: &Credential, ephemeral: Ephemeral) -> Option<Self> {
        let (claim, message) = hello.split_at_checked(hello.len().checked_sub(MESSAGE_LEN)?)?;
        if claim.len() != HEADER_LEN + CLAIM_LEN + limit_and_name_len(credential) {
            return None;
        }
        let mut noise = noise(credential, claim, ephemeral, false);
        let peer = read(&mut noise, message)?;
        Some(Self { noise, peer })
    }

    /// Returns the answer and the keys. This runs the costly Diffie-Hellman.
    pub(crate) fn answer(mut self, me: Introduction) -> Option<(Vec<u8>, ChannelKeys)> {
        let mut datagram = Header::handshake(DatagramKind::Answer, self.peer.index).to_bytes().to_vec();
        datagram.extend(write(&mut self.noise, me)?);
        let (open, seal) = split(&mut self.noise);
        Some((datagram, ChannelKeys { seal, open }))
    }
}

fn limit_and_name_len(credential: &Credential) -> usize {
    credential.limit().map_or(0, |_| DatabaseLimit::LEN) + credential.name().len()
}

fn noise(credential: &Credential, claim: &[u8], ephemeral: Ephemeral, begins: bool) -> HandshakeState {
    let pattern = PATTERN.parse().expect("a pattern that the library knows");
    let builder = Builder::with_resolver(pattern, Box::new(Given(ephemeral)));
    let builder = builder.psk(0, credential.key()).and_then(|builder| builder.prologue(claim));
    let built = builder
        .and_then(|builder| if begins { builder.build_initiator() } else { builder.build_responder() });
    built.expect("the pattern needs nothing else")
}

fn write(noise: &mut HandshakeState, me: Introduction) -> Option<[u8; MESSAGE_LEN]> {
    let mut message = [0; MESSAGE_LEN];
    noise.write_message(&me.to_bytes(), &mut message).ok().map(|_| message)
}

fn read(noise: &mut HandshakeState, message: &[u8]) -> Option<Introduction> {
    let mut peer = [0; INTRODUCTION_LEN];
    if message.len() != MESSAGE_LEN {
        return None;
    }
    noise.read_message(message, &mut peer).ok()?;
    Some(Introduction::from_bytes(&peer))
}

/// The initiator's and the responder's sending key, in that order.
fn split(noise: &mut HandshakeState) -> (SealKey, SealKey) {
    let (first, second) = noise.dangerously_get_raw_split();
    let first = Zeroizing::new(first);
    let second = Zeroizing::new(second);
    (SealKey::new(&first), SealKey::new(&second))
}

/// Supplies `snow`'s random bytes. It would otherwise ask the OS, and simulations would not be reproducible.
struct Given(Ephemeral);

impl CryptoResolver for Given {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        Some(Box::new(Once(Some(self.0.bytes.clone()))))
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        if self.0.is_simulated { Some(Box::<NoCurve>::default()) } else { DefaultResolver.resolve_dh(choice) }
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}

/// Yields its random bytes only once.
struct Once(Option<Zeroizing<[u8; KEY_LEN]>>);

impl Random for Once {
    fn try_fill_bytes(&mut self, into: &mut [u8]) -> Result<(), snow::Error> {
        let bytes = self.0.take().filter(|bytes| bytes.len() == into.len()).ok_or(snow::Error::Rng)?;
        into.copy_from_slice(&*bytes);
        Ok(())
    }
}
