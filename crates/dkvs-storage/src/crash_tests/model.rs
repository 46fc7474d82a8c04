//! What a store may hold, and what it must.
//!
//! Each batch also writes its own number. So the contents of a store say which batch was the last, and they must equal
//! the state after that batch. A lost write, half a batch and an invented value all break this.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use crate::file_system::simulated::random::Random;
use crate::{Batch, Contents, Keyspace, ScanLimit, StoreError};

pub(super) type State = BTreeMap<(Keyspace, Bytes), Bytes>;

const NUMBER_KEY: Bytes = Bytes::from_static(b"number");

/// Inline in a table, in a blob file, and long enough for a vectored write to the WAL.
const VALUE_LENS: [usize; 6] = [0, 10, 100, 600, 1_100, 2_100];

#[derive(Clone)]
pub(super) struct Model {
    /// The state after each batch, beginning with the empty store. `None` if the batch was refused.
    states: Vec<Option<Rc<State>>>,
    /// The batch that the next one builds on.
    pub(super) latest: usize,
    promises: Vec<Promise>,
}

/// The store's acknowledgement that a batch is durable, with the number of file system events at that moment.
#[derive(Clone, Copy)]
struct Promise {
    batch: usize,
    events: usize,
}

impl Model {
    pub(super) fn new() -> Self {
        Self { states: vec![Some(Rc::default())], latest: 0, promises: Vec::new() }
    }

    /// Draws the next batch, which becomes the latest.
    pub(super) fn next_batch(&mut self, random: &mut Random) -> Batch {
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, NUMBER_KEY, self.states.len().to_string());
        for _ in 0..=random.below(3) {
            let (keyspace, key) = any_key(random);
            if random.one_in(5) {
                batch.delete(keyspace, key);
            } else {
                batch.put(keyspace, key, any_value(random));
            }
        }
        let mut state = self.states[self.latest].as_deref().cloned().unwrap_or_default();
        for (keyspace, key, value) in batch.clone() {
            match value {
                Some(value) => state.insert((keyspace, key), value),
                None => state.remove(&(keyspace, key)),
            };
        }
        self.latest = self.states.len();
        self.states.push(Some(Rc::new(state)));
        batch
    }

    /// Records that the store has reported this batch as not written.
    pub(super) fn refuse(&mut self, batch: usize) {
        self.states[batch] = None;
    }

    pub(super) fn promise(&mut self, batch: usize, events: usize) {
        self.promises.push(Promise { batch, events });
    }

    /// The last batch that must survive a power cut after the given number of events.
    fn durable_after(&self, events: usize) -> usize {
        let made = self.promises.iter().filter(|promise| promise.events <= events);
        made.map(|promise| promise.batch).max().unwrap_or(0)
    }

    /// The model for a new file system, which begins with the disk after the given number of events.
    pub(super) fn rebased(&self, events: usize) -> Self {
        let batch = self.durable_after(events);
        Self { states: self.states.clone(), latest: batch, promises: vec![Promise { batch, events: 0 }] }
    }

    pub(super) fn state(&self, batch: usize) -> Option<&State> {
        self.states.get(batch)?.as_deref()
    }

    /// The last batch in these contents, or what is wrong with them.
    pub(super) fn identify(&self, found: &State) -> Result<usize, String> {
        let number = found.get(&(Keyspace::Meta, NUMBER_KEY)).map_or(&b"0"[..], |number| number);
        let batch = String::from_utf8_lossy(number).parse().map_err(|_| "the batch number is garbled")?;
        let expected = self.state(batch).ok_or_else(|| format!("batch {batch} was refused, and is there"))?;
        match expected.keys().chain(found.keys()).find(|key| expected.get(key) != found.get(key)) {
            Some(key) => Err(format!("{key:?} is not as batch {batch} has left it")),
            None => Ok(batch),
        }
    }
}

/// There are few keys, in three trees, so that most writes make garbage.
pub(super) fn any_key(random: &mut Random) -> (Keyspace, Bytes) {
    let (keyspace, shard) =
        random.pick(&[(Keyspace::Records, 0), (Keyspace::Records, 255), (Keyspace::Meta, 0)]);
    (keyspace, vec![shard, random.pick(b"abcd")].into())
}

fn any_value(random: &mut Random) -> Vec<u8> {
    let len = random.pick(&VALUE_LENS);
    random.next().to_le_bytes().repeat(len / 8)
}

pub(super) fn read_all(contents: &dyn Contents) -> Result<State, StoreError> {
    let no_limit = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let mut state = State::new();
    for keyspace in Keyspace::ALL {
        let entries = contents.scan(keyspace, None, no_limit)?;
        state.extend(entries.into_iter().map(|(key, value)| ((keyspace, key), value)));
    }
    Ok(state)
}
