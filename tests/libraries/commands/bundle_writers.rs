//! What the writer of a bundle relies on: its header and its sessions, and a working copy that outlasts a page miss.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::transaction::{
    AttemptPages, Changes, Claim, Draft, FetchedPages, LogCache, Miss, Receipt, StoredSession, WorkingCopy,
    WriterHeader, claim, read_header,
};
use dkvs_commands::tree::PageLimits;
use dkvs_commands::{Command, Reply, Slot};
use dkvs_proto::message::relay::SessionId;
use dkvs_proto::page::{Descriptor, PageIds};
use proptest::prelude::*;
use proptest::sample::select;

use super::bundles::{Database, Step, batches, list, run, step_in_bundle};

/// Enough time for a checkpoint of the whole log.
const LAP_MS: u64 = 5_000;

fn header(term: u64) -> WriterHeader {
    WriterHeader { term, forgotten_before: 2, server: "a:1".into() }
}

fn session(nonce: u64, answer: &'static str) -> StoredSession {
    let receipt = Receipt { number: 1, pipeline: None, answer: answer.into() };
    StoredSession { id: SessionId { since: 1, nonce }, receipts: vec![receipt] }
}

fn with_lap(lap_len: usize) -> Database {
    let mut database = Database::default();
    database.owner.limits.lap_len = lap_len;
    database
}

/// Only small trees have page misses at several levels.
fn with_small_pages(entries_max: usize, lap_len: usize) -> Database {
    let mut database = Database::default();
    database.owner.limits = PageLimits { flat_len_max: 30, entries_max, lap_len, ..PageLimits::default() };
    database
}

fn pages_of(database: &Database, fetched: &FetchedPages) -> AttemptPages {
    let ids = PageIds::new(database.now, database.owner.proposals + 1);
    AttemptPages::new(fetched.clone(), None, ids, database.owner.limits).with_logs(database.logs.clone(), 0)
}

fn fetch(database: &Database, fetched: &mut FetchedPages, miss: Miss) {
    fetched.missed_attempts += 1;
    let pages = miss.ids.into_iter().map(|id| (id, database.owner.pages[&id].clone()));
    Arc::make_mut(&mut fetched.pages).extend(pages);
}

/// Begins without pages, and repeats `work` until it misses none.
fn with_pages<A>(database: &Database, work: impl Fn(&AttemptPages) -> Result<A, Miss>) -> A {
    let mut fetched = FetchedPages::default();
    loop {
        match work(&pages_of(database, &fetched)) {
            Ok(result) => return result,
            Err(miss) => fetch(database, &mut fetched, miss),
        }
    }
}

fn commit(database: &mut Database, slot: &Slot, changes: Changes) {
    let reply = database.owner.run(&Command::decode(&changes.into_commit(slot).encode()).unwrap());
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

fn stored_header(database: &Database) -> Option<WriterHeader> {
    with_pages(database, |pages| read_header(database.owner.value.as_ref(), pages)).unwrap()
}

/// Commits a claim, and returns the sessions that the new writer inherits. That one has not folded the log yet.
fn take_over(database: &mut Database, term: u64) -> Vec<StoredSession> {
    let Claim { value, changes, mut sessions } =
        with_pages(database, |pages| claim(database.owner.value.as_ref(), &header(term), pages)).unwrap();
    commit(database, &Slot { is_changed: true, ..Slot::new(Some(value), database.now) }, changes);
    database.logs = LogCache::default();
    sessions.sort_by_key(|session| session.id);
    sessions
}

fn has_log(database: &mut Database) -> bool {
    database.batch(|bundle| bundle.has_log())
}

fn come_to_rest(database: &mut Database) {
    database.now += LAP_MS;
    let checkpoint = |bundle: &mut WorkingCopy<'_>| bundle.checkpoint();
    while database.batch(checkpoint) {}
    assert!(!has_log(database));
}

fn contents(database: &mut Database) -> String {
    database.batch(|bundle| {
        let read = |key: String| ["GET", "LRANGE 0 -1", "ZCARD", "PTTL"].map(|line| run(bundle, &key, line));
        let values = Vec::from_iter((0..16).map(|number| format!("k{number}")).map(read));
        format!("{values:?} {:?}", (bundle.count(), list(bundle)))
    })
}

fn run_transaction(bundle: &mut WorkingCopy<'_>, steps: &[Step], is_undone: bool) -> Vec<String> {
    bundle.savepoint();
    let replies = steps.iter().map(|step| step_in_bundle(bundle, step)).collect();
    if is_undone {
        bundle.roll_back();
    }
    replies
}

/// Runs a batch as a writer does: it suspends the working copy after each transaction, and repeats only the one that
/// has missed a page.
fn run_suspended(database: &mut Database, batch: &[(Vec<Step>, bool)]) -> Vec<Vec<String>> {
    // Each other batch begins with a purge, too.
    database.batch(|_| ());
    let mut fetched = FetchedPages::default();
    let mut draft: Option<Draft> = None;
    let mut replies = Vec::new();
    for (steps, is_undone) in batch {
        loop {
            let pages = pages_of(database, &fetched);
            let mut bundle = match draft.take() {
                Some(draft) => draft.resume(&pages),
                None => WorkingCopy::of_bundle(database.owner.value.clone(), database.clock(), &pages),
            };
            let replied = run_transaction(&mut bundle, steps, *is_undone);
            if bundle.has_missed() {
                bundle.roll_back();
            }
            let (suspended, miss) = bundle.suspend();
            draft = suspended;
            let Some(miss) = miss else {
                replies.push(replied);
                break;
            };
            fetch(database, &mut fetched, miss);
        }
    }
    let draft = draft.unwrap();
    let (slot, changes) = with_pages(database, |pages| draft.clone().resume(pages).finish()).unwrap();
    if slot.is_changed {
        commit(database, &slot, changes);
    }
    replies
}

fn sessions() -> impl Strategy<Value = StoredSession> {
    let receipt = (any::<u64>(), prop::option::of(0..u64::MAX), any::<Vec<u8>>())
        .prop_map(|(number, pipeline, answer)| Receipt { number, pipeline, answer: answer.into() });
    (any::<[u64; 2]>(), prop::collection::vec(receipt, 0..4))
        .prop_map(|([since, nonce], receipts)| StoredSession { id: SessionId { since, nonce }, receipts })
}

#[test]
fn a_header_keeps_its_stored_bytes() {
    let header = WriterHeader { term: 0x0102, forgotten_before: 3, server: "a:1".into() };
    let stored = b"\xff\xff\xff\xff\xff\xff\xff\xff\
        \0\0\0\0\0\0\x01\x02\
        \0\0\0\0\0\0\0\x03\
        a:1";
    assert_eq!(header.encode(), stored);
    assert_eq!(WriterHeader::decode(stored), Some(header));
}

#[test]
fn a_session_keeps_its_stored_bytes() {
    let receipts = vec![
        Receipt { number: 7, pipeline: Some(9), answer: "hi".into() },
        Receipt { number: 8, pipeline: None, answer: Bytes::new() },
    ];
    let session = StoredSession { id: SessionId { since: 5, nonce: 0x0409 }, receipts };
    let stored = b"\x80\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\x04\x09\
        \0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02hi\
        \0\0\0\0\0\0\0\x08\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\0";
    assert_eq!(session.encode(), stored);
    assert_eq!(StoredSession::decode(stored), Some(session));
    assert_eq!(StoredSession::decode(&stored[..stored.len() - 1]), None);
}

proptest! {
    #[test]
    fn decode_undoes_encode(term: u64, forgotten_before: u64, server: String, session in sessions()) {
        let header = WriterHeader { term, forgotten_before, server };
        prop_assert_eq!(WriterHeader::decode(&header.encode()), Some(header));
        prop_assert_eq!(StoredSession::decode(&session.encode()), Some(session));
    }

    #[test]
    fn decode_survives_any_bytes(junk: Vec<u8>, session in sessions(), place: prop::sample::Index, byte: u8) {
        let mut damaged = session.encode();
        let place = place.index(damaged.len());
        damaged[place] = byte;
        for bytes in [&junk[..], &damaged[..], &damaged[..place]] {
            let _ = (WriterHeader::decode(bytes), StoredSession::decode(bytes));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_batch_that_is_suspended_at_each_page_miss_ends_like_one_that_runs_at_once(
        batches in batches(), entries_max in 2..6_usize, lap_len in select(vec![0, 300, 20_000]),
    ) {
        let mut whole = with_small_pages(entries_max, lap_len);
        let mut suspended = with_small_pages(entries_max, lap_len);
        take_over(&mut suspended, 1);
        for batch in batches {
            whole.now += 1;
            suspended.now += 1;
            let expected = whole.batch(|bundle| {
                Vec::from_iter(batch.iter().map(|(steps, is_undone)| run_transaction(bundle, steps, *is_undone)))
            });
            prop_assert_eq!(run_suspended(&mut suspended, &batch), expected);
            prop_assert_eq!(contents(&mut suspended), contents(&mut whole));
        }
        prop_assert_eq!(stored_header(&suspended), Some(header(1)));
    }

    #[test]
    fn the_count_of_expiring_keys_follows_all_writes_and_rollbacks(
        batches in batches(), entries_max in 2..6_usize, lap_len in select(vec![0, 300, 20_000]),
    ) {
        let mut database = with_small_pages(entries_max, lap_len);
        for batch in batches {
            let followed = database.batch(|bundle| {
                bundle.count_expiring().unwrap();
                for (steps, is_undone) in &batch {
                    run_transaction(bundle, steps, *is_undone);
                }
                bundle.expiring_count()
            });
            let has_expiry = |bundle: &mut WorkingCopy<'_>, number: usize| {
                matches!(run(bundle, &format!("k{number}"), "PTTL"), Reply::Integer(0..))
            };
            let expected = database.batch(|bundle| (0..16).filter(|number| has_expiry(bundle, *number)).count());
            prop_assert_eq!(followed, Some(expected as u64));
            prop_assert_eq!(database.batch(|bundle| bundle.count_expiring()), Ok(expected as u64));
        }
    }
}

#[test]
fn an_inherited_count_of_expiring_keys_loses_those_that_a_purge_deletes() {
    let mut database = with_lap(8 << 20);
    database.fill(10, "SET v EX 100");
    database.fill(3, "PEXPIRE 5");
    database.now += 6;
    let count = with_pages(&database, |pages| {
        let mut bundle = WorkingCopy::of_bundle(database.owner.value.clone(), database.clock(), pages);
        bundle.inherit_expiring_count(Some(10));
        bundle.purge().unwrap();
        let count = bundle.expiring_count();
        bundle.discard().map(|()| count)
    });
    assert_eq!(count, Some(7));
}

#[test]
fn a_claim_makes_a_bundle_without_keys() {
    let mut database = Database::default();
    assert_eq!(stored_header(&database), None);
    assert_eq!(take_over(&mut database, 0), []);
    assert_eq!(stored_header(&database), Some(header(0)));
    assert_eq!(database.batch(|bundle| (bundle.count(), list(bundle))), (Ok(0), Vec::new()));
    assert!(!has_log(&mut database));
}

#[test]
fn a_claim_keeps_the_keys_the_log_and_the_sessions() {
    let size = |database: &Database| {
        let bundle = Descriptor::of(database.owner.value.as_ref().unwrap()).unwrap();
        (bundle.key_count(), bundle.flat_len)
    };
    let mut database = with_lap(8 << 20);
    database.fill(300, "SET stored");
    come_to_rest(&mut database);
    let at_rest = size(&database);
    assert_eq!(take_over(&mut database, 1), []);
    assert_eq!(size(&database), at_rest);

    database.fill(100, "SET logged");
    database.ask("job:299", "DEL");
    let sessions = [session(4, "one"), session(u64::MAX, "other")];
    database.batch(|bundle| sessions.iter().for_each(|session| bundle.put_session(session).unwrap()));
    let busy = size(&database);
    assert_eq!(take_over(&mut database, 2), sessions);
    assert_eq!(stored_header(&database), Some(header(2)));
    assert_eq!(size(&database), busy);
    assert!(has_log(&mut database));
    let values = ["job:99", "job:100", "job:299"].map(|key| database.ask(key, "GET"));
    assert_eq!(values, [Reply::Bulk("logged".into()), Reply::Bulk("stored".into()), Reply::Nil]);
    assert_eq!(database.batch(list).len(), 299);
}

#[test]
fn each_commit_keeps_the_header_and_the_sessions() {
    let works: [fn(&mut Database); 6] = [
        |database| database.fill(100, "SET v"),
        |database| _ = database.ask("long", "SETRANGE 99999 x"),
        come_to_rest,
        |database| database.batch(|bundle| bundle.flush()),
        |database| database.fill(2, "SET v"),
        |database| database.fill(2, "DEL"),
    ];
    for lap_len in [0, 8 << 20] {
        let mut database = with_lap(lap_len);
        take_over(&mut database, 1);
        database.batch(|bundle| bundle.put_session(&session(4, "kept")).unwrap());
        for work in works {
            work(&mut database);
            assert_eq!(stored_header(&database), Some(header(1)));
        }
        assert_eq!(take_over(&mut database, 2), [session(4, "kept")]);
    }
}

#[test]
fn a_session_is_replaced_by_its_later_receipts_and_forgotten_together_with_a_new_header() {
    let mut database = Database::default();
    take_over(&mut database, 1);
    for session in [session(4, "old"), session(8, "gone"), session(4, "new")] {
        database.batch(|bundle| bundle.put_session(&session).unwrap());
    }
    let later = WriterHeader { forgotten_before: 9, ..header(1) };
    database.batch(|bundle| bundle.forget_sessions(&[session(8, "gone").id], &later).unwrap());
    assert_eq!(stored_header(&database), Some(later));
    assert_eq!(take_over(&mut database, 2), [session(4, "new")]);
}
