//! The pages of large collections, and their messages, that have test vectors.

use dkvs_core::causal::record::OpId;
use dkvs_core::register::Kind;
use dkvs_proto::codec;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::pages::{CollectionSize, Delta, ReadPages, WritePages};
use dkvs_proto::message::register::{Action, Effect, Phase, RegisterAsk, Voted};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::{Answer, Request};
use dkvs_proto::page::{Child, Descriptor, Page, PageIds};

use super::{Golden, replica_request};

fn leaf() -> Page {
    Page::new(PageIds::default().next(0), &["a", "bc"])
}

fn inner() -> Page {
    Page::new(PageIds::default().next(1), &[leaf().as_child().encode()])
}

pub(super) fn messages() -> Vec<Golden> {
    let asks = |name, request| Golden::Request(name, Request::Client(request));
    let answers = |name, answer| Golden::Answer(name, Answer::Client(answer));
    let read = ReadPages { name: "\x01k".into(), pin: None, ids: vec![leaf().id()], prefetch: "".into() };
    let write = WritePages { name: "\x01k".into(), root: leaf().id(), pages: vec![leaf()] };
    let size = CollectionSize { name: "\x01k".into(), kind: Kind::LIST, len: 15 };
    vec![
        asks("client_request/read_pages", ClientRequest::ReadPages(read.clone())),
        asks("client_request/write_pages", ClientRequest::WritePages(write.clone(), Effect::Put)),
        asks("client_request/write_pages_for", ClientRequest::WritePages(write, Effect::Job)),
        asks("client_request/largest_collections", ClientRequest::LargestCollections),
        asks("client_request/outcomes_so_far", ClientRequest::OutcomesSoFar(OpId { client: 1, sequence: 2 })),
        answers("client_answer/pages", ClientAnswer::Pages(vec![leaf()])),
        answers("client_answer/pages_written", ClientAnswer::PagesWritten),
        answers("client_answer/largest_collections", ClientAnswer::LargestCollections(vec![size])),
        replica_request("replica_request/register_pages", Ask::Register(RegisterAsk::Pages(Box::new(read)))),
        Golden::Answer("replica_answer/pages", Answer::Replica(ReplicaAnswer::Pages(vec![leaf()]))),
    ]
}

pub(super) fn layouts() -> Vec<Golden> {
    let descriptor =
        Descriptor { root: leaf().as_child(), flat_len: 15, insertions: 2, garbage: 3, generation: 4 };
    let wide = Child { len: 5 << 30, ..leaf().as_child() };
    let wide_page = Page::new(inner().id(), &[leaf().as_child().encode(), wide.encode()]);
    let wide_descriptor = Descriptor { root: wide, flat_len: wide.len, ..descriptor };
    let accept = Phase::Accept {
        state: "s".into(),
        purpose: None,
        delta: Some(Box::new(Delta { base: None, pages: vec![leaf()] })),
    };
    let reserve = Action::ReserveStored { op: OpId { client: 1, sequence: 2 }, hold_ms: 100 };
    let reserve_long = Action::ReserveLong { op: OpId { client: 1, sequence: 2 }, hold_ms: 100 };
    vec![
        Golden::Bytes("page/leaf", leaf().bytes().to_vec()),
        Golden::Bytes("page/inner", inner().bytes().to_vec()),
        Golden::Bytes("page/descriptor", descriptor.encode().into()),
        Golden::Bytes("page/wide", wide_page.bytes().to_vec()),
        Golden::Bytes("page/wide_descriptor", wide_descriptor.encode().into()),
        Golden::Bytes("phase/accept_pages", codec::to_vec(&accept)),
        Golden::Bytes("voted/behind", codec::to_vec(&Voted::Behind)),
        Golden::Bytes("action/reserve_stored", codec::to_vec(&reserve)),
        Golden::Bytes("action/reserve_long", codec::to_vec(&reserve_long)),
    ]
}

#[test]
fn a_wrong_byte_in_a_page_is_noticed_and_with_a_new_checksum_it_causes_no_panic() {
    for page in [leaf(), inner()] {
        let body_len = page.bytes().len() - 4;
        for (at, change) in (0..body_len).flat_map(|at| [(at, 1), (at, 2), (at, 0xff)]) {
            let mut bytes = page.bytes().to_vec();
            bytes[at] ^= change;
            assert_eq!(Page::read(bytes.clone().into()), None);
            let crc = crc32fast::hash(&bytes[..body_len]);
            bytes[body_len..].copy_from_slice(&crc.to_be_bytes());
            if let Some(page) = Page::read(bytes.into()) {
                assert_eq!(Page::new(page.as_child().id, &Vec::from_iter(page.entries())), page);
            }
        }
    }
}
