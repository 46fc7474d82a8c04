//! A watch session: the keys that one client watches at this owner, and which notices the client has received. A key is
//! *marked* while it may have changed since its last notice.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use dkvs_metrics::Permit;
use dkvs_proto::message::watch::{PARKED_MAX, Watch};
use tokio::time::Instant;

use super::budgets::WatchBudgets;
use super::index::{Index, IndexEntry, Marks};
use super::notice::{ObservedCopy, Subject, Timer, TimerClock};

/// The approximate memory of a session with its task, and of a watched key excluding its bytes.
const SESSION_LEN: usize = 4_096;
const KEY_LEN: usize = 768;

pub(super) struct Session {
    index: Rc<Index>,
    budgets: WatchBudgets,
    pub(super) marks: Rc<Marks>,
    keys: BTreeMap<u64, Watched>,
    timers: BTreeSet<(Timer, u64)>,
    /// The number of the last request.
    sequence: u64,
    /// How many requests have added or removed keys. A mismatch with the client's count shows that one was missed.
    revision: u64,
    /// When the last request must be answered.
    pub(super) deadline: Instant,
    /// The keys of the last request that exceeded the budgets.
    pub(super) refused: Vec<u64>,
    /// The keys that were unmarked for the last answer, which the client has not acknowledged yet.
    unheard: Vec<u64>,
    /// The number of the last answer, once it is sent.
    answer: Option<u64>,
    _bytes: Permit,
}

struct Watched {
    subject: Rc<Subject>,
    /// The digest of the key's last notice. `None` if there was none yet, or if it was lost.
    told: Option<u64>,
    timer: Option<Timer>,
    _entry: IndexEntry,
    _permits: [Permit; 2],
}

/// How a request relates to the earlier ones of its session.
pub(super) enum Arrival {
    New,
    /// A retransmission of the last request.
    Repeated,
    /// A later request has overtaken this one.
    Late,
    /// The session lacks some of the client's keys: it had ended, and a late duplicate has begun it again.
    Gap,
}

impl Session {
    /// Creates an empty session. Returns `None` if the memory budget is exhausted.
    pub(super) fn new(index: Rc<Index>, budgets: &WatchBudgets) -> Option<Self> {
        Some(Self {
            _bytes: budgets.bytes.try_take(SESSION_LEN)?,
            index,
            budgets: budgets.clone(),
            marks: Rc::default(),
            keys: BTreeMap::new(),
            timers: BTreeSet::new(),
            sequence: 0,
            revision: 0,
            deadline: Instant::now(),
            refused: Vec::new(),
            unheard: Vec::new(),
            answer: None,
        })
    }

    /// Applies a request, whose new keys are `added`.
    pub(super) fn take(&mut self, watch: &Watch, added: Vec<(u64, Subject)>) -> Arrival {
        let is_edit = !watch.add.is_empty() || !watch.remove.is_empty();
        let is_new = watch.sequence > self.sequence || self.revision == 0;
        if watch.sequence < self.sequence {
            return Arrival::Late;
        } else if watch.revision != self.revision + u64::from(is_new && is_edit) {
            return Arrival::Gap;
        }
        self.hear(watch.heard);
        if !is_new {
            return Arrival::Repeated;
        }
        self.sequence = watch.sequence;
        self.revision = watch.revision;
        // A request that adds or removes keys is answered at once. Any other one may be parked.
        self.deadline = Instant::now() + if is_edit { Duration::ZERO } else { PARKED_MAX };
        for id in &watch.remove {
            self.remove(*id);
        }
        self.refused = Vec::new();
        for (id, subject) in added {
            if self.add(id, subject).is_none() {
                self.refused.push(id);
            }
        }
        Arrival::New
    }

    pub(super) fn note_answer(&mut self, number: u64) {
        self.answer = Some(number);
    }

    /// Processes the client's acknowledgement `heard`. If that is not the last answer, marks that answer's keys again.
    fn hear(&mut self, heard: u64) {
        if self.answer.take() == Some(heard) {
            self.unheard.clear();
            return;
        }
        for id in self.unheard.drain(..) {
            if let Some(watched) = self.keys.get_mut(&id) {
                watched.told = None;
                self.marks.mark(id);
            }
        }
    }

    fn add(&mut self, id: u64, subject: Subject) -> Option<()> {
        self.remove(id);
        let _permits = [self.budgets.keys.try_take(1)?, self.budgets.bytes.try_take(KEY_LEN + subject.len)?];
        let _entry = self.index.add(subject.kind(), subject.key.clone(), self.marks.clone(), id);
        self.keys
            .insert(id, Watched { subject: Rc::new(subject), told: None, timer: None, _entry, _permits });
        self.marks.mark(id);
        Some(())
    }

    fn remove(&mut self, id: u64) {
        self.marks.unmark(id);
        if let Some(timer) = self.keys.remove(&id).and_then(|watched| watched.timer) {
            self.timers.remove(&(timer, id));
        }
    }

    /// Unmarks and returns the next key whose copy has to be read.
    pub(super) fn next_marked(&mut self) -> Option<(u64, Rc<Subject>)> {
        let id = self.marks.pop()?;
        self.unheard.push(id);
        Some((id, self.keys.get(&id)?.subject.clone()))
    }

    /// Records the result of reading a key's copy. Returns whether the client needs its notice.
    pub(super) fn note_copy(&mut self, id: u64, reading: &ObservedCopy) -> bool {
        let Some(watched) = self.keys.get_mut(&id) else { return false };
        if let Some(timer) = std::mem::replace(&mut watched.timer, reading.again) {
            self.timers.remove(&(timer, id));
        }
        self.timers.extend(reading.again.map(|timer| (timer, id)));
        let is_news = watched.told.replace(reading.digest) != Some(reading.digest);
        if !is_news {
            // `next_marked` has listed the key, but there is no notice for the client to acknowledge.
            self.unheard.pop();
        }
        is_news
    }

    /// Marks the keys whose timers have run out. Returns the time until the next one does.
    pub(super) fn mark_due(&mut self, now: impl Fn(TimerClock) -> u64) -> Duration {
        let mut pause = Duration::MAX;
        for clock in TimerClock::ALL {
            while let Some(&(timer, id)) = self.timers.range((Timer { clock, at_ms: 0 }, 0)..).next()
                && timer.clock == clock
            {
                if let left_ms @ 1.. = timer.at_ms.saturating_sub(now(clock)) {
                    pause = pause.min(Duration::from_millis(left_ms));
                    break;
                }
                self.timers.remove(&(timer, id));
                self.marks.mark(id);
            }
        }
        pause
    }
}
