//! The law of the last write (G15): which sibling is first, and so the one that Redis clients see.
//!
//! A random history runs over three owners with one clock. Its blind puts overlap, reach the other owners late or
//! never, and make their second events at any time before they end.

use dkvs_core::causal::entry::{Entry, Event, Wanted};
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::{Body, OpId, Record, Write};
use dkvs_core::causal::version::{Dots, VersionVector};
use proptest::prelude::*;
use proptest::sample::Index;

const OWNERS: usize = 3;

#[derive(Clone, Debug)]
enum Step {
    /// A blind put or delete makes its first event.
    Begin { at: usize, is_delete: bool },
    /// An open put reaches an owner, which names what it missed.
    Send { put: Index, to: usize },
    /// An open put makes its second event if it has missed something, and is acknowledged.
    End { put: Index },
    /// An owner rewrites its last write with another expiry, as `EXPIRE` does.
    Expire { at: usize, expires: Option<WallMs> },
    /// Hinted handoff or anti-entropy.
    Merge { from: usize, to: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let owner = || 0..OWNERS;
    prop_oneof![
        (owner(), any::<bool>()).prop_map(|(at, is_delete)| Step::Begin { at, is_delete }),
        (any::<Index>(), owner()).prop_map(|(put, to)| Step::Send { put, to }),
        any::<Index>().prop_map(|put| Step::End { put }),
        (owner(), prop::option::of(1..100_u64)).prop_map(|(at, expires)| Step::Expire { at, expires }),
        (owner(), owner()).prop_map(|(from, to)| Step::Merge { from, to }),
    ]
}

struct Owner {
    entry: Entry,
    dots: Dots,
}

impl Owner {
    fn new(number: usize) -> Self {
        Self { entry: Entry::default(), dots: Dots::new(number as u64 + 1, 1) }
    }

    fn put(&mut self, wanted: Wanted, hlc: Hlc) -> Event {
        self.entry
            .put(wanted, usize::MAX, hlc, |known, own| self.dots.next(known, own).expect("a free dot"))
            .expect("the key has room")
    }

    fn last_write(&self) -> Option<Write> {
        self.entry.record.latest_first(0).first().map(|sibling| sibling.write.clone())
    }

    /// `sequence` names the command. The new operation keeps the number of the put that wrote the value.
    fn expire(&mut self, sequence: u64, expires: Option<WallMs>) {
        let Some(Write { op, hlc, body: body @ Body::Value(_), .. }) = self.last_write() else { return };
        let context = Some(self.entry.record.vv().clone());
        self.put(Wanted { op: OpId { sequence, ..op }, body, context, expires }, hlc);
    }
}

struct OpenPut {
    at: usize,
    first: Event,
    record: Record,
    missed: VersionVector,
}

fn blind(client: u64, is_delete: bool) -> Wanted {
    let body = if is_delete { Body::Tombstone } else { Body::Value("value".into()) };
    Wanted { op: OpId { client, sequence: 0 }, body, context: None, expires: None }
}

fn merged(owners: &[Owner]) -> Owner {
    let mut all = Owner::new(OWNERS);
    owners.iter().for_each(|owner| all.entry.record.merge(&owner.entry.record));
    all
}

/// Plays a history. Returns when the put of the last write has ended, if it has, and when the last put has begun. A put
/// is known by the time of its beginning.
fn play(steps: &[Step]) -> (Option<u64>, u64) {
    let mut owners: Vec<Owner> = (0..OWNERS).map(Owner::new).collect();
    let mut open: Vec<OpenPut> = Vec::new();
    let mut ends = std::collections::BTreeMap::new();
    let mut last_beginning = 0;
    for (now, step) in (1..).zip(steps) {
        match *step {
            Step::Begin { at, is_delete } => {
                let first = owners[at].put(blind(now, is_delete), Hlc::from_bits(now));
                open.push(OpenPut {
                    at,
                    first,
                    record: owners[at].entry.record.clone(),
                    missed: VersionVector::new(),
                });
                last_beginning = now;
            }
            Step::Send { put, to } if !open.is_empty() => {
                let put = put.get_mut(&mut open);
                owners[to]
                    .entry
                    .record
                    .missed_by(&put.record)
                    .into_iter()
                    .for_each(|dot| put.missed.add(dot));
                owners[to].entry.record.merge(&put.record);
            }
            Step::End { put } if !open.is_empty() => {
                let OpenPut { at, first, missed, .. } = open.remove(put.index(open.len()));
                let Owner { entry, dots } = &mut owners[at];
                if !missed.is_empty() {
                    let next_dot = |known: &VersionVector, own| dots.next(known, own).expect("a free dot");
                    entry
                        .supersede_at(Hlc::from_bits(now), &first, &missed, next_dot)
                        .expect("the key has room");
                }
                ends.insert(first.write.op.client, now);
            }
            Step::Send { .. } | Step::End { .. } => {}
            Step::Expire { at, expires } => owners[at].expire(now, expires),
            Step::Merge { from, to } => {
                let record = owners[from].entry.record.clone();
                owners[to].entry.record.merge(&record);
            }
        }
    }
    let last = merged(&owners).last_write();
    (last.and_then(|last| ends.get(&last.op.client).copied()), last_beginning)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn the_last_write_had_not_ended_when_another_began(steps in prop::collection::vec(step(), 0..24)) {
        let (end, last_beginning) = play(&steps);
        prop_assert!(end.is_none_or(|end| end > last_beginning), "ended at {end:?}, before {last_beginning}");
    }

    #[test]
    fn of_concurrent_changes_of_the_expiry_the_longest_life_wins(
        lives in prop::array::uniform3(prop::option::of(1..100_u64)),
    ) {
        let mut owners: Vec<Owner> = (0..OWNERS).map(Owner::new).collect();
        owners[0].put(blind(1, false), Hlc::from_bits(1));
        let record = owners[0].entry.record.clone();
        for ((owner, expires), sequence) in owners.iter_mut().zip(lives).zip(1..) {
            owner.entry.record.merge(&record);
            owner.expire(sequence, expires);
        }
        let longest = lives.into_iter().max_by_key(|life| life.unwrap_or(WallMs::MAX)).expect("the key has room");
        prop_assert_eq!(merged(&owners).last_write().expect("the key has room").expires, longest);
    }
}
