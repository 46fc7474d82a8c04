//! Random fields that messages for quorum keys and for registers share.

use bytes::Bytes;
use dkvs_core::causal::record::OpId;
use dkvs_core::membership::paxos::Ballot;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{List, Token};
use dkvs_proto::message::repair::Compare;
use proptest::collection::vec;
use proptest::prelude::*;

/// Small and large numbers, so that every length of a variable-length integer is met.
///
/// Like [`bytes`] it is boxed: a message has dozens of them, and their unboxed trees overflow the stack.
pub(crate) fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..300_u64, 65_000..66_000_u64, 0xffff_ff00..0x1_0000_0100_u64, any::<u64>()].boxed()
}

pub(crate) fn bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![9 => vec(any::<u8>(), 0..40), 1 => vec(any::<u8>(), 240..300)].prop_map(Bytes::from).boxed()
}

pub(crate) fn text() -> impl Strategy<Value = String> {
    ".{0,20}"
}

pub(crate) fn ring() -> impl Strategy<Value = RingId> {
    number().prop_map(RingId::from_bits)
}

pub(crate) fn token() -> impl Strategy<Value = Token> {
    bytes().prop_map(Token)
}

pub(crate) fn op() -> impl Strategy<Value = OpId> {
    (number(), number()).prop_map(|(client, sequence)| OpId { client, sequence })
}

pub(crate) fn server() -> impl Strategy<Value = ServerIndex> {
    any::<u16>().prop_map(ServerIndex::new)
}

pub(crate) fn hash() -> impl Strategy<Value = EntryHash> {
    any::<[u8; 16]>().prop_map(EntryHash::from_bytes)
}

pub(crate) fn refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        Just(Refusal::Overloaded),
        ring().prop_map(|ring| Refusal::WrongRing { ring }),
        Just(Refusal::NotOwner),
        Just(Refusal::BadContext),
        (text(), number(), number()).prop_map(|(what, len, len_max)| Refusal::TooLong { what, len, len_max }),
        text().prop_map(Refusal::Invalid),
        text().prop_map(Refusal::Storage),
        Just(Refusal::Stopping),
        (text(), number(), number()).prop_map(|(path, free, needed)| Refusal::DiskFull {
            path,
            free,
            needed
        }),
        Just(Refusal::Damaged),
        (any::<u32>(), any::<u32>(), token()).prop_map(|(siblings, siblings_max, context)| {
            Refusal::TooManySiblings { siblings, siblings_max, context }
        }),
        Just(Refusal::AnotherServer),
        Just(Refusal::NoVote),
    ]
}

pub(crate) fn compare() -> impl Strategy<Value = Compare> {
    let partition = any::<u16>().prop_map(Partition::new);
    prop_oneof![
        (any::<u8>(), vec((any::<u16>(), hash()), 0..5))
            .prop_map(|(level, nodes)| Compare::Hashes { level, nodes }),
        (bytes(), partition, bytes(), vec(hash(), 0..5))
            .prop_map(|(after, until, last, entries)| Compare::Keys { after, until, last, entries }),
        Just(Compare::Done),
        (bytes(), bytes(), hash()).prop_map(|(after, last, sum)| Compare::Sum { after, last, sum }),
    ]
}

pub(crate) fn ballot() -> impl Strategy<Value = Ballot> {
    (number(), number()).prop_map(|(number, random)| Ballot { number, random })
}

pub(crate) fn list() -> impl Strategy<Value = List> {
    let partition = || any::<u16>().prop_map(Partition::new);
    (ring(), server(), partition(), bytes(), partition(), any::<u32>()).prop_map(
        |(ring, owner, from, after, last, records_max)| List { ring, owner, from, after, last, records_max },
    )
}
