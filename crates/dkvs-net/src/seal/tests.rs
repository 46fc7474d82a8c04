//! Handshakes and channels without sockets, under corruption, replay and forgery.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use dkvs_auth::{Credential, KEY_LEN, Keys, Role, Secrets};
use dkvs_proto::datagram::{HEADER_LEN, Header, TAG_LEN};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::channels::{Arrival, CHANNEL_LIFE, Channels, Greeted, Junk};
use super::handshake::{ANSWER_LEN, Claim, Ephemeral, HELLO_LEN_MIN, Hello, Introduction, TrustedHello};
use super::stream::{self, SealedStream, read_hello};
use crate::rpc::lease::ExpiryClock;

const SECOND: Duration = Duration::from_secs(1);

fn secrets() -> Secrets {
    Secrets::new(std::array::from_fn(|i| u8::try_from(i).unwrap()))
}

fn shop() -> Credential {
    secrets().credential(Role::Write, "shop")
}

fn ephemeral(byte: u8) -> Ephemeral {
    Ephemeral { bytes: Zeroizing::new([byte; KEY_LEN]), is_simulated: false }
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], port))
}

/// A port without a socket.
struct Port {
    address: SocketAddr,
    channels: Channels,
}

impl Port {
    fn new(port: u16, session: u64, keys: Keys, clock: Option<ExpiryClock>) -> Self {
        let random = StdRng::seed_from_u64(session);
        let channels = Channels::new(keys, session, clock, random, Instant::now());
        Self { address: address(port), channels }
    }

    fn server(port: u16, session: u64) -> Self {
        let keys = Keys::server(secrets(), BTreeSet::new());
        Self::new(port, session, keys, Some(ExpiryClock::new(session << 40)))
    }

    fn client(port: u16, session: u64) -> Self {
        Self::new(port, session, Keys::client(shop()), None)
    }

    /// Seals a text to another port.
    fn seal(&mut self, to: &Self, text: &[u8]) -> Vec<u8> {
        let mut sealer = self.channels.sealer(to.address, 1, Instant::now()).expect("a channel");
        let mut datagram = [&[0; HEADER_LEN], text, &[0; TAG_LEN]].concat();
        sealer.seal(&mut datagram);
        datagram
    }

    /// Returns the sender's session and the plaintext.
    fn open(&mut self, from: &Self, datagram: &[u8]) -> Result<(u64, Vec<u8>), Junk> {
        match self.channels.received(Instant::now(), from.address, &mut datagram.to_vec())? {
            Arrival::Sealed { sender, contents, .. } => Ok((sender.session, contents.to_vec())),
            other @ (Arrival::Hello(_) | Arrival::Answer(_)) => panic!("{other:?}"),
        }
    }

    fn hello(&mut self, to: &Self) -> Vec<u8> {
        self.channels.hello(to.address, Instant::now())
    }

    fn answer(&mut self, from: SocketAddr, hello: &[u8]) -> Result<Vec<u8>, Junk> {
        match self.channels.received(Instant::now(), from, &mut hello.to_vec())? {
            Arrival::Hello(answer) => Ok(answer),
            other @ (Arrival::Sealed { .. } | Arrival::Answer(_)) => panic!("{other:?}"),
        }
    }

    fn hear_answer(&mut self, from: &Self, answer: &[u8]) -> Result<(), Junk> {
        match self.channels.received(Instant::now(), from.address, &mut answer.to_vec())? {
            Arrival::Answer(_) => Ok(()),
            other @ (Arrival::Sealed { .. } | Arrival::Hello(_)) => panic!("{other:?}"),
        }
    }

    /// Makes a channel to a server, and uses it once.
    fn connect(&mut self, server: &mut Self) {
        let hello = self.hello(server);
        let answer = server.answer(self.address, &hello).unwrap();
        self.hear_answer(server, &answer).unwrap();
        let request = self.seal(server, b"first");
        assert_eq!(server.open(self, &request).unwrap().1, b"first");
    }
}

fn connected() -> (Port, Port) {
    let (mut client, mut server) = (Port::client(1, 7), Port::server(2, 8));
    client.connect(&mut server);
    (client, server)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

const GOLDEN_HELLO: &str = concat!(
    "444b02010000000000000000000000000001020473686f70d7b5e81d336e578b13b8d706e82d061e3038c96bce66",
    "cdcf50d566b96ddbba10bafb3efce89ae6ccac6ea177965e10feccad7a8ee3585bc535e74b44b89be7a519c75fb4",
);
const GOLDEN_ANSWER: &str = concat!(
    "444b0202010203040000000000000000199bea70e109c6967244583589615474eb7042a0e8d2ca6ccd8f56c08662",
    "1f06dc9294c2222368f173f1131c79328020570db42156478c4ee9d51dd5c667cc28dda547ed",
);
const GOLDEN_SEAL: &str = "acf66d4f4972004467ebbef7120e785ae98e6a47";
const GOLDEN_SEAL_BACK: &str = "413372100f0d7398f6eb49f282ed47363187b719";

/// A second program made these bytes. It was written from the specifications of Noise and HKDF, without `snow`.
#[test]
fn a_handshake_has_the_documented_bytes() {
    let caller = Introduction { index: 0x0102_0304, session: 0x1112_1314_1516_1718, clock: 0 };
    let server = Introduction { index: 0x0506_0708, session: 0x2122_2324_2526_2728, clock: 1_000 };
    let mut hello = Hello::new(&shop(), caller, ephemeral(0x40));
    assert_eq!(hex(hello.datagram()), GOLDEN_HELLO);
    let heard = TrustedHello::read(hello.datagram(), &shop(), ephemeral(0x60)).unwrap();
    assert_eq!(heard.peer, caller);
    let (answer, server_keys) = heard.answer(server).unwrap();
    assert_eq!(hex(&answer), GOLDEN_ANSWER);
    let (peer, keys) = hello.answered(&answer).unwrap();
    assert_eq!(peer, server);
    for (seal, open, golden) in
        [(&keys.seal, &server_keys.open, GOLDEN_SEAL), (&server_keys.seal, &keys.open, GOLDEN_SEAL_BACK)]
    {
        let mut text = b"text".to_vec();
        let tag = seal.seal(5, b"header", &mut text);
        text.extend(tag);
        assert_eq!(hex(&text), golden);
        assert_eq!(open.open(5, b"header", &mut text).unwrap(), b"text");
    }
}

#[tokio::test(start_paused = true)]
async fn both_sides_hear_each_other_and_know_the_sender() {
    let (mut client, mut server) = connected();
    let request = client.seal(&server, b"request");
    assert_eq!(server.open(&client, &request), Ok((7, b"request".to_vec())));
    let answer = server.seal(&client, b"answer");
    assert_eq!(client.open(&server, &answer), Ok((8, b"answer".to_vec())));
    let now = Instant::now();
    let channel = client.channels.info(server.address, now).unwrap();
    assert_eq!((channel.session, channel.is_old), (8, false));
    assert_eq!(channel.clock.lower_bound_at(now), ExpiryClock::new(8 << 40).reading(now));
    assert!(server.channels.info(client.address, now).is_none(), "a client takes no requests");
}

#[tokio::test(start_paused = true)]
async fn two_servers_share_a_channel() {
    let (mut first, mut second) = (Port::server(1, 7), Port::server(2, 8));
    first.connect(&mut second);
    assert_eq!(second.channels.info(first.address, Instant::now()).unwrap().session, 7);
    let request = second.seal(&first, b"request");
    assert_eq!(first.open(&second, &request), Ok((8, b"request".to_vec())));
}

#[tokio::test(start_paused = true)]
async fn no_damaged_datagram_is_taken_and_none_twice() {
    let (mut client, mut server) = connected();
    let datagram = client.seal(&server, b"request");
    for len in 0..datagram.len() {
        assert!(server.open(&client, &datagram[..len]).is_err(), "{len} bytes");
    }
    for bit in 0..datagram.len() * 8 {
        let mut corrupt = datagram.clone();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        assert!(server.open(&client, &corrupt).is_err(), "bit {bit}");
    }
    assert!(server.open(&client, &[&datagram[..], &[0]].concat()).is_err());
    assert!(server.open(&Port::client(3, 9), &datagram).is_err(), "it comes from another address");
    assert!(client.open(&server, &datagram).is_err(), "it comes back");
    assert!(server.open(&client, &datagram).is_ok(), "the others did no harm");
    assert_eq!(server.open(&client, &datagram), Err(Junk::Repeated));
    let mut restarted = Port::server(2, 9);
    assert_eq!(restarted.open(&client, &datagram), Err(Junk::NoChannel));
}

/// Nonce reuse would let an eavesdropper forge messages.
#[tokio::test(start_paused = true)]
async fn no_counter_seals_two_datagrams() {
    let (mut client, server) = connected();
    let mut counters = BTreeSet::new();
    for count in [1, 3, 1, 64, 2] {
        let mut sealer = client.channels.sealer(server.address, count, Instant::now()).unwrap();
        for _ in 0..count {
            let mut datagram = [0; HEADER_LEN + TAG_LEN];
            sealer.seal(&mut datagram);
            assert!(counters.insert(Header::parse(&datagram).unwrap().counter), "{counters:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_damaged_handshake_makes_a_channel() {
    let (mut client, mut server) = (Port::client(1, 7), Port::server(2, 8));
    let hello = client.hello(&server);
    let corrupt = |datagram: &[u8], bit: usize| {
        let mut corrupt = datagram.to_vec();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        corrupt
    };
    for bit in 0..hello.len() * 8 {
        assert!(server.channels.received(Instant::now(), client.address, &mut corrupt(&hello, bit)).is_err());
    }
    for len in 0..hello.len() {
        assert!(server.answer(client.address, &hello[..len]).is_err(), "{len} bytes");
    }
    let answer = server.answer(client.address, &hello).unwrap();
    for bit in 0..answer.len() * 8 {
        let mut corrupt = corrupt(&answer, bit);
        assert!(client.channels.received(Instant::now(), server.address, &mut corrupt).is_err(), "bit {bit}");
    }
    for len in 0..answer.len() {
        assert!(client.hear_answer(&server, &answer[..len]).is_err(), "{len} bytes");
    }
    client.hear_answer(&server, &answer).expect("the others did no harm");
    assert_eq!(client.hear_answer(&server, &answer), Err(Junk::NoChannel));
}

#[tokio::test(start_paused = true)]
async fn only_the_holder_of_a_valid_credential_is_answered() {
    let mut server = Port::server(2, 8);
    let other_secret = Secrets::new([9; KEY_LEN]).credential(Role::Write, "shop");
    for stranger in [Keys::open(), Keys::client(other_secret)] {
        let mut stranger = Port::new(1, 7, stranger, None);
        let hello = stranger.hello(&server);
        assert_eq!(server.answer(stranger.address, &hello), Err(Junk::Stranger));
    }
    let mut client = Port::client(1, 7);
    let mut hello = client.hello(&server);
    assert_eq!(Claim::read(&hello), Some(Claim { secret: 1, role: Role::Write, limit: None, name: "shop" }));
    hello[HEADER_LEN + 2] = Role::Admin as u8;
    assert_eq!(server.answer(client.address, &hello), Err(Junk::Stranger), "it claims another role");
    let revoked = Keys::server(secrets(), BTreeSet::from(["shop".into()]));
    let mut strict = Port::new(2, 8, revoked, Some(ExpiryClock::new(1 << 40)));
    let hello = client.hello(&strict);
    assert_eq!(strict.answer(client.address, &hello), Err(Junk::Stranger), "it was revoked");
    assert!(server.answer(client.address, &hello).is_ok());
}

/// An operator replaces the secrets of a server while it has channels.
#[tokio::test(start_paused = true)]
async fn the_channels_of_a_credential_end_when_it_is_no_longer_accepted() {
    let (none, mut later) = (BTreeSet::new(), secrets());
    later.add([9; KEY_LEN]);
    let keys = Keys::server(secrets(), none.clone());
    let mut server = Port::new(2, 8, keys.clone(), Some(ExpiryClock::new(1 << 40)));
    let (mut old, mut peer) = (Port::client(1, 7), Port::server(3, 9));
    old.connect(&mut server);
    server.connect(&mut peer);
    let takes = |server: &mut Port, client: &mut Port| {
        server.channels.begin_tick();
        let request = client.seal(server, b"request");
        let has_way_back = server.channels.sealer(client.address, 1, Instant::now()).is_some();
        assert_eq!(server.open(client, &request).is_ok(), has_way_back);
        has_way_back
    };
    keys.replace(later.clone(), none.clone());
    assert!(takes(&mut server, &mut old) && takes(&mut server, &mut peer), "there is one more secret");
    assert_eq!((keys.own().secret(), keys.secrets_in_use()), (1, vec![1]));
    later.use_first(2);
    keys.replace(later.clone(), none.clone());
    assert!(takes(&mut server, &mut old) && takes(&mut server, &mut peer), "both are accepted");
    let mut new = Port::new(4, 10, Keys::client(later.credential(Role::Read, "web")), None);
    new.connect(&mut server);
    assert_eq!((keys.own().secret(), keys.secrets_in_use()), (2, vec![1, 2]));

    keys.replace(later.clone(), BTreeSet::from(["shop".into()]));
    assert!(!takes(&mut server, &mut old), "it is revoked");
    assert!(takes(&mut server, &mut peer) && takes(&mut server, &mut new), "the others are not");
    later.drop_unused(1);
    keys.replace(later, none);
    assert!(!takes(&mut server, &mut peer), "its secret is gone");
    assert!(takes(&mut server, &mut new));
    assert_eq!(keys.secrets_in_use(), [2]);
    tokio::time::advance(60 * SECOND).await;
    assert_eq!(keys.secrets_in_use(), []);
}

#[tokio::test(start_paused = true)]
async fn a_port_does_not_talk_to_itself() {
    let (mut first, second) = (Port::server(1, 7), Port::server(2, 8));
    let hello = first.hello(&second);
    assert_eq!(first.answer(second.address, &hello), Err(Junk::Reflected));
}

#[test]
fn no_answer_is_longer_than_its_hello() {
    for name_len in 1..=32 {
        let credential = secrets().credential(Role::Read, &"n".repeat(name_len));
        let me = Introduction { index: 1, session: 2, clock: 3 };
        let hello = Hello::new(&credential, me, ephemeral(1));
        let heard = TrustedHello::read(hello.datagram(), &credential, ephemeral(2)).unwrap();
        let (answer, _) = heard.answer(me).unwrap();
        assert_eq!((hello.datagram().len(), answer.len()), (HELLO_LEN_MIN + name_len, ANSWER_LEN));
        assert!(answer.len() <= hello.datagram().len());
    }
}

/// An attacker replays a recorded hello from spoofed addresses.
#[tokio::test(start_paused = true)]
async fn repeated_hellos_cost_little_and_push_out_no_open_channel() {
    let (mut client, mut server) = connected();
    let hello = Port::client(1, 9).hello(&server);
    let first = server.answer(client.address, &hello).unwrap();
    assert_eq!(server.answer(client.address, &hello), Ok(first), "it is not worked out again");
    let mut answers = 0;
    for port in 10..10_000 {
        tokio::time::advance(SECOND / 2_000).await;
        server.channels.begin_tick();
        answers += usize::from(server.answer(address(port), &hello).is_ok());
    }
    assert!((3_500..=4_500).contains(&answers), "{answers} in five seconds");
    assert_eq!(server.channels.half_open_gauge.level("of a test").peak, 1_024);
    let request = client.seal(&server, b"request");
    assert!(server.open(&client, &request).is_ok());

    // Part of the handshake rate is reserved for addresses with a channel.
    let mut next = Port::client(1, 10);
    let hello = next.hello(&server);
    assert!(server.answer(client.address, &hello).is_ok());
    server.channels.begin_tick();
    let in_one_tick = (0..20).filter(|&port| {
        let hello = Port::client(port, 100 + u64::from(port)).hello(&server);
        server.answer(client.address, &hello).is_ok()
    });
    assert_eq!(in_one_tick.count(), 8);
}

#[tokio::test(start_paused = true)]
async fn a_channel_is_replaced_in_time_and_works_a_little_longer() {
    let (mut client, mut server) = connected();
    let is_old = |client: &Port, server: &Port| {
        client.channels.info(server.address, Instant::now()).map(|channel| channel.is_old)
    };
    tokio::time::advance(29 * SECOND).await;
    assert_eq!(is_old(&client, &server), Some(false));
    tokio::time::advance(SECOND).await;
    assert_eq!(is_old(&client, &server), Some(true));
    let late = client.seal(&server, b"late");
    client.connect(&mut server);
    assert_eq!(is_old(&client, &server), Some(false));
    tokio::time::advance(29 * SECOND).await;
    assert!(server.open(&client, &late).is_ok(), "the old channel still works");
    let later = server.seal(&client, b"later");
    assert!(client.open(&server, &later).is_ok());
    tokio::time::advance(CHANNEL_LIFE).await;
    assert_eq!(is_old(&client, &server), None);
    assert!(client.channels.sealer(server.address, 1, Instant::now()).is_none());
    let _ = server.answer(address(9), &[]);
    assert_eq!(server.channels.channels_gauge.level("of a test").now, 0, "old keys are gone");

    client.connect(&mut server);
    client.channels.sealer(server.address, 1 << 22, Instant::now()).unwrap();
    assert_eq!(is_old(&client, &server), Some(true), "it has sealed many datagrams");
}

/// The network delays a datagram of the old process until the new one has been heard.
#[tokio::test(start_paused = true)]
async fn an_old_process_does_not_take_the_place_of_a_new_one() {
    let mut me = Port::server(1, 7);
    let (mut old, mut new) = (Port::server(2, 8), Port::server(2, 9));
    let hello = old.hello(&me);
    let answer = me.answer(old.address, &hello).unwrap();
    old.hear_answer(&me, &answer).unwrap();
    let held_back = old.seal(&me, b"held back");
    tokio::time::advance(SECOND).await;
    me.connect(&mut new);
    assert_eq!(me.open(&old, &held_back), Ok((8, b"held back".to_vec())));
    assert_eq!(me.channels.info(new.address, Instant::now()).unwrap().session, 9);
    tokio::time::advance(SECOND).await;
    let mut newest = Port::server(2, 10);
    newest.connect(&mut me);
    assert_eq!(me.channels.info(new.address, Instant::now()).unwrap().session, 10);
}

/// Two ends of a sealed stream over a connection.
async fn sealed_stream<T: AsyncRead + AsyncWrite + Unpin>(
    (near, mut far): (T, T),
) -> (SealedStream<T>, SealedStream<T>) {
    let (mut client, mut server) = (Port::client(1, 7).channels, Port::server(2, 8).channels);
    let accepting = async {
        let hello = read_hello(&mut far).await.unwrap();
        let Greeted { answer, sender, keys, .. } = server.greeted_by_stream(Instant::now(), &hello).unwrap();
        far.write_all(&answer).await.unwrap();
        SealedStream::new(far, keys, sender.session)
    };
    let (near, far) =
        futures::future::join(stream::connect(near, client.hello_by_stream(0)), accepting).await;
    let near = near.unwrap();
    assert_eq!((near.session, far.session), (8, 7));
    (near, far)
}

#[tokio::test]
async fn a_sealed_stream_carries_texts_of_any_length_both_ways() {
    let (mut near, mut far) = sealed_stream(tokio::io::duplex(1_000)).await;
    for len in [0, 1, 65_518, 65_519, 65_520, 300_000] {
        let text: Vec<u8> = (0..len).map(|i| u8::try_from(i % 251).unwrap()).collect();
        let writing = async {
            near.write_all(&text).await.unwrap();
            near.flush().await.unwrap();
        };
        let mut read = vec![0; len];
        let ((), done) = futures::future::join(writing, far.read_exact(&mut read)).await;
        assert!(done.is_ok() && read == text, "{len} bytes");
        std::mem::swap(&mut near, &mut far);
    }
    drop(near);
    assert_eq!(far.read(&mut [0; 10]).await.unwrap(), 0, "the end of the stream");
}

/// Bytes are flipped, truncated, replayed or dropped in transit.
#[tokio::test]
async fn a_damaged_stream_ends_with_an_error() {
    const CHUNK_LEN: usize = 2 + 4 + TAG_LEN;
    let damages: [fn(&mut Vec<u8>); 5] = [
        |bytes| bytes[3] ^= 1,
        |bytes| bytes[1] ^= 1,
        |bytes| bytes.truncate(CHUNK_LEN - 1),
        |bytes| bytes.extend_from_within(..CHUNK_LEN),
        |bytes| drop(bytes.drain(..CHUNK_LEN)),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let (mut near, mut far) = sealed_stream(tokio::io::duplex(1_000)).await;
        let (wire, mut other_end) = tokio::io::duplex(1_000);
        let whole = near.replace(wire);
        for text in [b"text", b"more"] {
            near.write_all(text).await.unwrap();
            near.flush().await.unwrap();
        }
        drop(near);
        let mut bytes = Vec::new();
        other_end.read_to_end(&mut bytes).await.unwrap();
        assert_eq!(bytes.len(), 2 * CHUNK_LEN);
        damage(&mut bytes);
        let mut whole = whole;
        whole.write_all(&bytes).await.unwrap();
        drop(whole);
        assert!(far.read_to_end(&mut Vec::new()).await.is_err(), "damage {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_clock_of_an_earlier_process_is_not_taken_for_the_present_one() {
    let (mut client, server) = connected();
    let reading = |client: &Port| {
        let now = Instant::now();
        client.channels.info(server.address, now).expect("a channel").clock.lower_bound_at(now)
    };
    let known = reading(&client);
    client.channels.told(server.address, 9, known + 1_000_000, Instant::now());
    assert_eq!(reading(&client), known);
    client.channels.told(server.address, 8, known + 1_000, Instant::now());
    assert_eq!(reading(&client), known + 1_000);
}

#[test]
fn a_simulated_port_opens_no_channel_with_a_real_one() {
    let me = Introduction { index: 1, session: 1, clock: 1 };
    for (caller, server) in [(true, true), (true, false), (false, true)] {
        let mut hello = Hello::new(&shop(), me, Ephemeral { is_simulated: caller, ..ephemeral(1) });
        let heard =
            TrustedHello::read(hello.datagram(), &shop(), Ephemeral { is_simulated: server, ..ephemeral(2) });
        let (answer, _) = heard.unwrap().answer(me).unwrap();
        assert_eq!(hello.answered(&answer).is_some(), caller == server);
    }
}

#[tokio::test(start_paused = true)]
async fn callers_that_have_a_channel_get_few_handshakes_and_keep_no_other_out() {
    let mut server = Port::server(1, 1);
    let mut is_answered = |client: &mut Port| {
        server.channels.begin_tick();
        let hello = client.hello(&server);
        let Ok(answer) = server.answer(client.address, &hello) else { return false };
        client.hear_answer(&server, &answer).unwrap();
        let first = client.seal(&server, b"here");
        server.open(client, &first).is_ok()
    };
    let mut impatient = Port::client(2, 2);
    assert!(is_answered(&mut impatient));
    assert_eq!((0..100).filter(|_| is_answered(&mut impatient)).count(), 50);
    assert!(is_answered(&mut Port::client(3, 3)), "a new caller");
    assert!(is_answered(&mut Port::client(3, 4)), "a restarted caller");
    tokio::time::advance(SECOND).await;
    assert!(is_answered(&mut impatient));
}

#[test]
fn a_hello_has_its_limit_where_older_servers_find_no_role() {
    let limit = "1,2".parse().unwrap();
    let credential = secrets().limited_credential(Role::Write, "shop", limit).unwrap();
    let ephemeral = || Ephemeral { bytes: [3; KEY_LEN].into(), is_simulated: false };
    let hello = Hello::new(&credential, Introduction { index: 1, session: 2, clock: 0 }, ephemeral());
    let hello = hello.datagram();
    assert!(hello[HEADER_LEN..].starts_with(b"\0\x01\x82\x0c\0\0\0\0\0\0\0\x06shop"));
    assert_eq!(Role::from_byte(hello[HEADER_LEN + 2]), None);
    assert_eq!(
        Claim::read(hello),
        Some(Claim { secret: 1, role: Role::Write, limit: Some(limit), name: "shop" })
    );
    assert!(TrustedHello::read(hello, &credential, ephemeral()).is_some());
    let wider = secrets().limited_credential(Role::Write, "shop", "1,2,3".parse().unwrap()).unwrap();
    assert!(TrustedHello::read(hello, &wider, ephemeral()).is_none());
}
