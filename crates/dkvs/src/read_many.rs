//! Gets of many keys with few messages.
//!
//! A message costs a server and a client about as much as the work for a key. So the client asks each owner for
//! many keys at once: for the values of some, and for the fingerprints of others. A key is done if R owners hold
//! the same, as in a single [get](crate::read).
//!
//! Some keys are left over: owners differ, a record is not in a server's memory, or an answer had no room for it.
//! The caller gets these one by one. While servers come and go, these are all keys.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallOptions, Socket};
use dkvs_proto::limits::{COPIES_LEN_MAX, DATAGRAM_LEN_DEFAULT};
use dkvs_proto::message::client::{self as wire, ClientAnswer, ClientRequest, OwnCopy};
use dkvs_proto::message::{Answer, Request};
use futures::future::join_all;
use tokio::time::Instant;

use crate::client::{Client, SILENCE_SHARE};
use crate::error::QuorumKind;
use crate::read::Copies;
use crate::request::Got;
use crate::snapshot::Snapshot;

/// The most keys in a message.
const KEYS_MAX: usize = 40;
/// A message takes no more keys when it has this many bytes of them. So it fits a datagram.
const KEYS_LEN: usize = 800;
/// A longer key has to be read alone.
const KEY_LEN_MAX: usize = 200;

const _: () =
    assert!(KEYS_LEN + KEY_LEN_MAX + 100 <= DATAGRAM_LEN_DEFAULT, "a request should fit a datagram");

/// The keys that one owner is asked for in one message.
struct Part {
    owner: ServerIndex,
    with_values: bool,
    /// Their places among all keys.
    places: Vec<usize>,
    keys: Vec<Bytes>,
    keys_len: usize,
}

impl<S: Socket> Client<S> {
    /// Reads several keys at the same time. This costs less than single [gets](Client::get), but works only for
    /// keys whose owners agree and have them in memory. The results are in the order of the keys, and `None`
    /// stands for a key that has to be read alone. The numbers are the copies and the read quorum; `None` for
    /// the defaults.
    pub async fn try_get_many(
        &self,
        keys: Vec<Bytes>,
        n: Option<usize>,
        r: Option<usize>,
    ) -> Vec<Option<Got>> {
        let snapshot = &*self.snapshot();
        let is_possible = keys.len() > 1 && !self.is_sloppy(None, snapshot) && !snapshot.ring.is_changing();
        let quorum = snapshot.quorum(self.chosen(n, r, None)).ok().filter(|_| is_possible);
        let Some(quorum) = quorum else { return keys.iter().map(|_| None).collect() };
        let heard = self.ask_for_many(snapshot, &keys, quorum.n(), quorum.r()).await;
        let settled = |heard: Copies| Some(Got::new(snapshot, heard.agreed(quorum.r())?));
        heard.into_iter().map(settled).collect()
    }

    async fn ask_for_many(&self, snapshot: &Snapshot, keys: &[Bytes], n: usize, r: usize) -> Vec<Copies> {
        let now = Instant::now();
        let deadline = now + self.config().timeout;
        let share = self.config().timeout / SILENCE_SHARE;
        let options = CallOptions {
            silence: Some(share.min(self.config().silence_max)),
            ..CallOptions::until(deadline)
        };
        let asked = self.parts(snapshot, keys, n, r).into_iter().filter_map(|part| {
            let Part { owner, with_values, places, keys, .. } = part;
            let to = snapshot.address_of(owner).ok()?;
            let (ring, count) = (snapshot.ring.id(), keys.len());
            let request =
                Request::Client(ClientRequest::ReadMany(wire::ReadMany { ring, owner, keys, with_values }));
            let calling = self.endpoint().ask(to, &request, options.clone()).with_failover(n > r);
            Some(async move {
                let answered = calling.await;
                if answered.is_err() {
                    snapshot.suspect(owner);
                }
                let copies = match answered.map(|answered| answered.answer) {
                    Ok(Answer::Client(ClientAnswer::Copies(copies))) => copies,
                    Ok(_) | Err(_) => Vec::new(),
                };
                if with_values {
                    self.learn_length(count, &copies);
                }
                (owner, with_values, places, copies)
            })
        });
        let mut heard: Vec<Copies> = keys.iter().map(|_| Copies::default()).collect();
        for (owner, with_values, places, copies) in join_all(asked).await {
            for (place, copy) in places.into_iter().zip(copies) {
                if let Some(copy) = copy {
                    heard[place].add(owner, with_values, copy);
                }
            }
        }
        heard
    }

    /// Distributes the keys over messages to their owners.
    fn parts(&self, snapshot: &Snapshot, keys: &[Bytes], n: usize, r: usize) -> Vec<Part> {
        let values_max = self.copies_at_once().load(Ordering::Relaxed);
        let overdue = self.overdue(QuorumKind::Read);
        // The last part of each owner takes more keys until it is full. There are few of them.
        let (mut open, mut full): (Vec<Part>, Vec<Part>) = (Vec::new(), Vec::new());
        for (place, key) in keys.iter().enumerate().filter(|(_, key)| (1..=KEY_LEN_MAX).contains(&key.len()))
        {
            for (turn, owner) in self.read_order(snapshot, key, n, &overdue).into_iter().take(r).enumerate() {
                let with_values = turn == 0;
                let is_its = |part: &Part| part.owner == owner && part.with_values == with_values;
                let found = open.iter().position(is_its).unwrap_or_else(|| {
                    open.push(Part::new(owner, with_values));
                    open.len() - 1
                });
                let part = &mut open[found];
                part.keys_len += key.len() + 1;
                part.places.push(place);
                part.keys.push(key.clone());
                let keys_max = if with_values { values_max } else { KEYS_MAX };
                if part.keys.len() >= keys_max || part.keys_len >= KEYS_LEN {
                    full.push(open.swap_remove(found));
                }
            }
        }
        full.extend(open);
        full
    }

    /// Adapts the number of values for which an owner is asked at once to the lengths in its answer. A key that does
    /// not fit an answer costs another round trip, so the number grows only if there was room for one more.
    fn learn_length(&self, asked: usize, copies: &[Option<OwnCopy>]) {
        let at_once = self.copies_at_once();
        let longest = copies.iter().flatten().map(OwnCopy::len_max).max().unwrap_or(COPIES_LEN_MAX);
        if copies.len() < asked {
            at_once.store(copies.len().max(1), Ordering::Relaxed);
        } else if (asked + 1) * longest <= COPIES_LEN_MAX {
            at_once.fetch_max((asked + 1).min(KEYS_MAX), Ordering::Relaxed);
        }
    }
}

impl Part {
    fn new(owner: ServerIndex, with_values: bool) -> Self {
        Self { owner, with_values, places: Vec::with_capacity(8), keys: Vec::with_capacity(8), keys_len: 0 }
    }
}
