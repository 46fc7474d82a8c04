//! Lua's patterns, matched by backtracking. Unlike Lua's own matcher, this one is metered and limits its recursion.

use std::ops::Range;

use crate::meter::Meter;
use crate::native::{Failure, Outcome, until_nul};

/// The recursion limit, as in later versions of Lua. Depth grows with the pattern, not with the subject.
const DEPTH_MAX: usize = 200;
const CAPTURES_MAX: usize = 32;

pub(super) enum Capture {
    Open(usize),
    Closed(Range<usize>),
    /// `()`, which captures an offset.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    meter: &'a Meter,
    subject: &'a [u8],
    pattern: &'a [u8],
    /// The captures of the last match.
    pub(super) captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    /// In Lua 5.1 a NUL ends the pattern.
    pub(super) fn new(meter: &'a Meter, subject: &'a [u8], pattern: &'a [u8]) -> Outcome<Self> {
        meter.charge_bytes(pattern.len())?;
        Ok(Self { meter, subject, pattern: until_nul(pattern), captures: Vec::new() })
    }

    /// Strips a leading `^` from the pattern, and returns whether there was one.
    pub(super) fn take_anchor(&mut self) -> bool {
        let Some(rest) = self.pattern.strip_prefix(b"^") else { return false };
        self.pattern = rest;
        true
    }

    /// The first match that starts at one of these offsets.
    pub(super) fn find(&mut self, starts: impl Iterator<Item = usize>) -> Outcome<Option<Range<usize>>> {
        for start in starts {
            self.captures.clear();
            if let Some(end) = self.rest(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Matches the rest of the pattern at an offset, and returns where the match ends.
    fn rest(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Outcome<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err(self.meter.refuse(format_args!("{DEPTH_MAX} levels in a pattern")).into());
        }
        loop {
            self.meter.charge(2)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] if at == self.subject.len() => return Ok(Some(at)),
                [b'$'] => return Ok(None),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Failure::message("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match self.split_class(pattern)? {
                    (class, [b'*', rest @ ..]) => return self.longest(at, 0, class, rest, depth),
                    (class, [b'+', rest @ ..]) => return self.longest(at, 1, class, rest, depth),
                    (class, [b'-', rest @ ..]) => return self.shortest(at, class, rest, depth),
                    (class, [b'?', rest @ ..]) => {
                        if self.is_at(at, class)?
                            && let Some(end) = self.rest(at + 1, rest, depth + 1)?
                        {
                            return Ok(Some(end));
                        }
                        (Some(at), rest)
                    }
                    (class, rest) if self.is_at(at, class)? => (Some(at + 1), rest),
                    (_, rest) => (None, rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            at = end;
            pattern = rest;
        }
    }

    fn longest(
        &mut self,
        at: usize,
        min: usize,
        class: &[u8],
        rest: &[u8],
        depth: usize,
    ) -> Outcome<Option<usize>> {
        let mut last = at;
        while self.is_at(last, class)? {
            last += 1;
        }
        for next in (at + min..=last).rev() {
            if let Some(end) = self.rest(next, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], rest: &[u8], depth: usize) -> Outcome<Option<usize>> {
        loop {
            let end = self.rest(at, rest, depth + 1)?;
            if end.is_some() || !self.is_at(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> Outcome<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Failure::message("too many captures"));
        }
        self.captures.push(capture);
        let end = self.rest(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Outcome<Option<usize>> {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            Capture::Closed(_) | Capture::Position(_) => None,
        });
        let (index, start) = innermost.ok_or_else(|| Failure::message("invalid pattern capture"))?;
        self.captures[index] = Capture::Closed(start..at);
        let end = self.rest(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Outcome<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for (offset, &byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.meter.charge(1)?;
            level = if byte == close { level - 1 } else { level + usize::from(byte == open) };
            if level == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    fn frontier<'p>(&self, at: usize, pattern: &'p [u8]) -> Outcome<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(Failure::message("missing '[' after '%f' in pattern"));
        }
        let (class, rest) = self.split_class(pattern)?;
        let has = |offset: Option<usize>| {
            contains(class, *offset.and_then(|at| self.subject.get(at)).unwrap_or(&0))
        };
        let is_frontier = !has(at.checked_sub(1)) && has(Some(at));
        Ok((if is_frontier { Some(at) } else { None }, rest))
    }

    fn back_reference(&self, at: usize, digit: u8) -> Outcome<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            Some(Capture::Closed(range)) => {
                self.meter.charge_bytes(range.len())?;
                let is_repeated = self.subject[at..].starts_with(&self.subject[range.clone()]);
                Ok(if is_repeated { Some(at + range.len()) } else { None })
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(Failure::message("invalid capture index")),
        }
    }

    fn is_at(&self, at: usize, class: &[u8]) -> Outcome<bool> {
        self.meter.charge(1 + class.len() / 4)?;
        Ok(self.subject.get(at).is_some_and(|&byte| contains(class, byte)))
    }

    /// Splits off what matches a single byte: `a`, `.`, `%d` or `[...]`.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Outcome<(&'p [u8], &'p [u8])> {
        let len = match pattern {
            [b'%'] => return Err(Failure::message("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', ..] => {
                set_len(pattern).ok_or_else(|| Failure::message("malformed pattern (missing ']')"))?
            }
            _ => 1,
        };
        self.meter.charge(len / 4)?;
        Ok(pattern.split_at(len))
    }
}

/// The length of the set `[...]` that starts the pattern. Its first member may be `]`.
fn set_len(pattern: &[u8]) -> Option<usize> {
    let mut at = if pattern.starts_with(b"[^") { 2 } else { 1 };
    loop {
        at += if *pattern.get(at)? == b'%' { 2 } else { 1 };
        if pattern.get(at) == Some(&b']') {
            return Some(at + 1);
        }
    }
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => escape_contains(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !set_contains(members, byte),
        [b'[', members @ .., b']'] => set_contains(members, byte),
        literal => literal == [byte],
    }
}

fn set_contains(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (escape_contains(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn escape_contains(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}
