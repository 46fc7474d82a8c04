//! The messages of watches and the contexts of puts that have test vectors.

use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::ring::{RingId, ServerIndex};
use dkvs_proto::context::{self, ContextKeys};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, PutBody, Token};
use dkvs_proto::message::register::Held;
use dkvs_proto::message::watch::{Interest, Notice, Notices, Watch};
use dkvs_proto::message::{Answer, Request};

use super::{Golden, found, vectors};

const PUT: Dot = Dot { actor: Actor { incarnation: 7, epoch: 1 }, counter: 2 };

pub(super) fn messages() -> Vec<Golden> {
    let asks = |name, request| Golden::Request(name, Request::Client(request));
    let answers = |name, answer| Golden::Answer(name, Answer::Client(answer));
    let token = || Token(vec![0xaa, 0xbb, 0xcc].into());
    let register = Interest::Register { name: "\x01k".into(), command: "\0".into(), is_reply_only: true };
    let watch = Watch {
        ring: RingId::from_bits(0x1122_3344_5566_7788),
        owner: ServerIndex::new(1),
        session: 2,
        sequence: 5,
        revision: 3,
        heard: 4,
        add: vec![(7, Interest::Key("key".into())), (8, register)],
        remove: vec![6],
    };
    let notices = [
        Notice::Key { context: token(), live: 1, values: vec![found(PutBody::Value("v".into()), None)] },
        Notice::Register(Held { ballot: None, version: 0, reply: "\0".into() }),
        Notice::Unread,
        Notice::Unusable,
        Notice::Full,
    ];
    let notices = Notices { number: 4, notices: (7..).zip(notices).collect() };
    vec![
        asks("client_request/watch", ClientRequest::Watch(watch)),
        asks(
            "client_request/check_context",
            ClientRequest::CheckContext { key: "key".into(), context: token() },
        ),
        answers("client_answer/watched", ClientAnswer::Watched(Some(notices))),
        answers("client_answer/watched_lost", ClientAnswer::Watched(None)),
        answers("client_answer/checked", ClientAnswer::Checked(true)),
    ]
}

pub(super) fn layouts() -> Vec<Golden> {
    let context =
        |is_hinted| ContextKeys::open().encode_put(b"k", &VersionVector::new(), PUT, is_hinted).to_vec();
    vec![Golden::Bytes("context/put", context(false)), Golden::Bytes("context/hinted_put", context(true))]
}

#[test]
fn the_dot_in_the_context_of_a_put_is_known_and_replaces_nothing() {
    for (name, is_hinted) in [("context/put", false), ("context/hinted_put", true)] {
        let token = &vectors()[name];
        assert_eq!(ContextKeys::open().decode(b"k", token), Ok(VersionVector::new()));
        let known = context::known(token).unwrap();
        assert_eq!((known.events.covers(PUT), known.is_hinted), (true, is_hinted));
    }
}
