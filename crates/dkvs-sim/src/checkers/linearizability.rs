//! Decides whether one register, with one operation at a time, could have given these answers.
//!
//! A history is linearizable if each operation can take effect at one moment between its call and its return,
//! so that each read returns the last value written before it (Herlihy and Wing 1990). The search tries the
//! possible orders step by step, and goes back when it cannot explain a read (Wing and Gong 1993, *Testing
//! and Verifying Concurrent Objects*). It remembers each state that led nowhere: the operations done, and the
//! value after them (Lowe 2017, *Testing for Linearizability*).
//!
//! ```text
//!    w1 |-----|        w2 |-----------|            w1, r=1, w2, s=2, r=2   explains all reads
//!         r=1 |--|     s=2 |---|  r=2 |--|
//!                                 u=1 |--|         u=1 cannot be explained: s=2 was over before
//! ```
//!
//! Three rules keep the search short:
//!
//! - A read that fits the present value is taken at once. It changes nothing, so it is never in the way
//!   later.
//! - A write without a return may take effect at any later time, or never. It matters only to a read of its
//!   value, so the search tries it only just before such a read.
//! - The operations done are nearly always the first ones and a few later ones, so a remembered state is
//!   small.
//!
//! Values need not be unique. A read may accept several values.
//!
//! The search handles only registers. It may take very long if many writes overlap, so it stops after a
//! number of steps and gives no verdict.

use std::collections::HashSet;
use std::hash::Hash;

use crate::history::Micros;

/// Enough for some ten thousand operations, if only a few overlap.
pub const STEPS_MAX: usize = 1_000_000;

/// One operation on a register with values `V`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op<V> {
    /// The kind of operation, with its values.
    pub kind: OpKind<V>,
    /// The time of the call.
    pub called: Micros,
    /// The time of the return. A write without a return may take effect at any time after its call, or never.
    /// A read without a return is ignored.
    pub returned: Option<Micros>,
    /// The position of an operation that must come before this one, although their times are equal. It is the
    /// last operation of the same client, if it returned when this one was called. Ignored if it has no
    /// return.
    pub after: Option<usize>,
}

/// The kind of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpKind<V> {
    /// A write of this value.
    Write(V),
    /// A read that accepts any of these values.
    Read(Vec<V>),
}

/// The result of the search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some order explains all reads.
    Linearizable,
    /// No order explains all reads.
    NotLinearizable {
        /// Positions of the operations that could come next where the search got furthest.
        stuck: Vec<usize>,
    },
    /// The search reached its limit first.
    Inconclusive,
}

/// Searches for an order of `ops` on a register with the first value `initial`. Takes at most `steps_max`
/// steps.
pub fn check<V: Copy + Eq + Hash>(initial: V, ops: &[Op<V>], steps_max: usize) -> Verdict {
    Search::new(initial, ops).run(steps_max)
}

#[derive(Clone, Copy)]
enum Move {
    /// A position in `must`.
    Write(usize),
    /// A position in `may`.
    Optional(usize),
}

enum Done<V> {
    Must(usize),
    May(usize),
    Value(V),
}

/// A choice in the search: the possible moves from one state, and the way back to that state.
struct Choice {
    moves: Vec<Move>,
    next: usize,
    trail_len: usize,
}

/// Everything that decides whether the remaining operations can be explained.
#[derive(PartialEq, Eq, Hash)]
struct State<V> {
    low: usize,
    ahead: Box<[usize]>,
    used: Box<[usize]>,
    value: V,
}

struct Search<'a, V> {
    ops: &'a [Op<V>],
    /// Operations that happened, in the order of their calls: position, call, return.
    must: Vec<(usize, Micros, Micros)>,
    /// Writes that may have happened, in the order of their calls.
    may: Vec<usize>,
    /// For each operation of `must`, another one of `must` that must come first.
    after: Vec<Option<usize>>,
    done: Vec<bool>,
    done_count: usize,
    /// All operations of `must` before this position are done.
    low: usize,
    used: Vec<bool>,
    value: V,
    trail: Vec<Done<V>>,
    furthest: (usize, Vec<usize>),
}

impl<'a, V: Copy + Eq + Hash> Search<'a, V> {
    fn new(initial: V, ops: &'a [Op<V>]) -> Self {
        let happened = |(place, op): (usize, &Op<V>)| Some((place, op.called, op.returned?));
        let mut must: Vec<_> = ops.iter().enumerate().filter_map(happened).collect();
        must.sort_by_key(|&(place, called, _)| (called, place));
        let mut place_in_must = vec![None; ops.len()];
        must.iter().enumerate().for_each(|(at, &(place, ..))| place_in_must[place] = Some(at));
        let after = must.iter().map(|&(place, ..)| place_in_must[ops[place].after?]).collect();

        let open_write =
            |&place: &usize| ops[place].returned.is_none() && matches!(ops[place].kind, OpKind::Write(_));
        let mut may: Vec<usize> = (0..ops.len()).filter(open_write).collect();
        may.sort_by_key(|&place| (ops[place].called, place));
        Self {
            ops,
            after,
            done: vec![false; must.len()],
            done_count: 0,
            low: 0,
            used: vec![false; may.len()],
            value: initial,
            trail: Vec::new(),
            furthest: (0, Vec::new()),
            must,
            may,
        }
    }

    fn run(mut self, steps_max: usize) -> Verdict {
        let mut dead_ends = HashSet::new();
        let mut choices: Vec<Choice> = Vec::new();
        let mut steps = 0;
        loop {
            // Here a new state was entered.
            self.take_reads();
            if self.low == self.must.len() {
                return Verdict::Linearizable;
            }
            if steps == steps_max {
                return Verdict::Inconclusive;
            }
            steps += 1;
            let moves = if dead_ends.insert(self.state()) { self.moves() } else { Vec::new() };
            choices.push(Choice { moves, next: 0, trail_len: self.trail.len() });
            if !self.go_on(&mut choices) {
                return Verdict::NotLinearizable { stuck: self.furthest.1 };
            }
        }
    }

    /// Makes the next move. Goes back to the last state that has one.
    fn go_on(&mut self, choices: &mut Vec<Choice>) -> bool {
        while let Some(choice) = choices.last_mut() {
            self.undo_to(choice.trail_len);
            if let Some(&chosen) = choice.moves.get(choice.next) {
                choice.next += 1;
                self.make(chosen);
                return true;
            }
            choices.pop();
        }
        false
    }

    /// Returns the operations that may come next: no open operation had returned before their call.
    fn candidates(&self) -> (Vec<usize>, Micros) {
        let mut first_return = Micros::MAX;
        let mut open = Vec::new();
        for at in self.low..self.must.len() {
            let (_, called, returned) = self.must[at];
            if called > first_return {
                break;
            }
            if !self.done[at] {
                first_return = first_return.min(returned);
                open.push(at);
            }
        }
        open.retain(|&at| {
            self.must[at].1 <= first_return && self.after[at].is_none_or(|first| self.done[first])
        });
        (open, first_return)
    }

    /// Returns the values that a read accepts, and nothing for a write.
    fn accepted(&self, at: usize) -> &'a [V] {
        match &self.ops[self.must[at].0].kind {
            OpKind::Read(values) => values,
            OpKind::Write(_) => &[],
        }
    }

    /// Takes all reads that may come next and fit the present value.
    fn take_reads(&mut self) {
        loop {
            let (candidates, _) = self.candidates();
            let fitting: Vec<usize> =
                candidates.iter().copied().filter(|&at| self.accepted(at).contains(&self.value)).collect();
            fitting.iter().for_each(|&at| self.mark(at));
            if fitting.is_empty() {
                if self.done_count > self.furthest.0 || self.furthest.1.is_empty() {
                    self.furthest = (self.done_count, candidates.iter().map(|&at| self.must[at].0).collect());
                }
                return;
            }
        }
    }

    /// Returns the possible next moves, except reads that fit. Writes of a value that a read waits for come
    /// first.
    fn moves(&self) -> Vec<Move> {
        let (candidates, first_return) = self.candidates();
        let wanted = |value: V| candidates.iter().any(|&at| self.accepted(at).contains(&value));
        let mut moves = Vec::new();
        let mut offered: Vec<V> = Vec::new();
        for (nth, &place) in self.may.iter().enumerate() {
            let Op { kind: OpKind::Write(value), called, .. } = self.ops[place] else { continue };
            if called > first_return {
                break;
            }
            // If two writes have the same value, the one called first is enough.
            if !self.used[nth] && !offered.contains(&value) && wanted(value) {
                offered.push(value);
                moves.push(Move::Optional(nth));
            }
        }
        let mut writes: Vec<(bool, Micros, usize)> = Vec::new();
        for &at in &candidates {
            let (place, _, returned) = self.must[at];
            if let OpKind::Write(value) = self.ops[place].kind {
                writes.push((!wanted(value), returned, at));
            }
        }
        writes.sort_unstable();
        let wanted_first = writes.partition_point(|&(unwanted, ..)| !unwanted);
        let rest = writes.split_off(wanted_first);
        let as_moves =
            |writes: Vec<(bool, Micros, usize)>| writes.into_iter().map(|(.., at)| Move::Write(at));
        as_moves(writes).chain(moves).chain(as_moves(rest)).collect()
    }

    fn make(&mut self, chosen: Move) {
        let place = match chosen {
            Move::Write(at) => {
                self.mark(at);
                self.must[at].0
            }
            Move::Optional(nth) => {
                self.used[nth] = true;
                self.trail.push(Done::May(nth));
                self.may[nth]
            }
        };
        if let OpKind::Write(value) = self.ops[place].kind {
            self.trail.push(Done::Value(std::mem::replace(&mut self.value, value)));
        }
    }

    fn mark(&mut self, at: usize) {
        self.done[at] = true;
        self.done_count += 1;
        self.trail.push(Done::Must(at));
        while self.done.get(self.low).copied().unwrap_or(false) {
            self.low += 1;
        }
    }

    fn undo_to(&mut self, trail_len: usize) {
        for done in self.trail.drain(trail_len..).rev() {
            match done {
                Done::Must(at) => {
                    self.done[at] = false;
                    self.done_count -= 1;
                    self.low = self.low.min(at);
                }
                Done::May(nth) => self.used[nth] = false,
                Done::Value(value) => self.value = value,
            }
        }
    }

    fn state(&self) -> State<V> {
        let ahead = (self.low..self.must.len()).filter(|&at| self.done[at]);
        let ahead = ahead.take(self.done_count - self.low).collect();
        let used = (0..self.used.len()).filter(|&nth| self.used[nth]).collect();
        State { low: self.low, ahead, used, value: self.value }
    }
}
