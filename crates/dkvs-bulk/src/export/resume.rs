//! Finds where an interrupted export resumes.
//!
//! An export writes each section (the quorum keys, the items, or a database) one partition after another. So the last
//! partition in the file may be incomplete. It is truncated and written again. The file is the only state, so no
//! checkpoint can be lost or mismatched.
//!
//! Keys already in the file are not read again. So an export resumes only when asked, and only if it is recent: last
//! night's would lack today's keys.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};

use dkvs::WallMs;

use crate::format::{Cursor, Header, Line, LongLine, line};

/// Bytes that are read at a time, from the end of the file.
const TAIL_LEN: u64 = 1 << 20;

/// The maximum age of an export that resumes. Below a day, so that a nightly export never continues the previous one.
const AGE_MS_MAX: u64 = 12 * 60 * 60 * 1_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ResumePoint {
    /// Bytes of the file to keep; 0 when starting from partition 0.
    pub(super) len: u64,
    pub(super) from: Cursor,
    /// When the interrupted export began, if the file records it.
    pub(super) started: Option<WallMs>,
}

impl ResumePoint {
    pub(super) const BEGINNING: Self = Self { len: 0, from: Cursor::FIRST, started: None };

    /// Whether the export is recent enough for the one with this header to resume it. A later start is not recent.
    pub(super) fn is_recent(&self, header: &Header) -> bool {
        let age = header.started.zip(self.started).and_then(|(now, started)| now.checked_sub(started));
        age.is_some_and(|age| age <= AGE_MS_MAX)
    }
}

/// Finds the resume point of a file, which is its beginning unless `may_resume` is set. The inner `Err` says why it is
/// not an export from this cluster.
pub(super) fn resume_point(
    file: &mut File,
    header: &Header,
    may_resume: bool,
) -> io::Result<Result<ResumePoint, String>> {
    file.rewind()?;
    let mut first = Vec::new();
    BufReader::new(&mut *file).take(TAIL_LEN).read_until(b'\n', &mut first)?;
    if !first.ends_with(b"\n") && line::may_start(&first) {
        return Ok(Ok(ResumePoint::BEGINNING));
    }
    let started = match Line::read(&first, header.line_numbers()) {
        Ok(Line::Start(theirs))
            if theirs.is_same(header) && !(may_resume && describes_rest(&theirs, header)) =>
        {
            return Ok(Ok(ResumePoint::BEGINNING));
        }
        Ok(Line::Start(theirs)) if theirs.is_same(header) => theirs.started,
        Ok(Line::Start(_)) => return Ok(Err("it is from another cluster".into())),
        Ok(Line::Key { .. } | Line::End) | Err(_) => return Ok(Err("it is not from an export".into())),
    };
    let mut ends = LineEnds { tail_start: file.metadata()?.len(), tail: Vec::new(), file };
    let mut last = None;
    // What follows the last end is the line within which the export was interrupted.
    let mut start = ends.previous()?.unwrap_or(0);
    while let Some(earlier) = ends.previous()? {
        let end = std::mem::replace(&mut start, earlier);
        ends.file.seek(SeekFrom::Start(start))?;
        let line = LongLine::read(BufReader::new((&mut *ends.file).take(end - start)))?;
        let cursor = match Line::read(&line.outline, header.line_numbers()) {
            Ok(Line::Key { key, holds }) => {
                let section = holds.section(&key);
                Cursor { section, partition: section.partition_of(&key) }
            }
            Ok(Line::Start(_) | Line::End) => continue,
            Err(reason) => return Ok(Err(reason)),
        };
        let from = *last.get_or_insert(cursor);
        if from != cursor {
            return Ok(Ok(ResumePoint { len: end, from, started }));
        }
    }
    // The file has no whole line, or all its lines are of one partition.
    Ok(Ok(ResumePoint::BEGINNING))
}

/// Whether `first`, the file's header, is also true of the export that would resume the file, whose header is `rest`.
/// The file's header cannot be changed, and a restore deletes what a file lacks. So it must not claim keys that the
/// resumed export leaves out.
fn describes_rest(first: &Header, rest: &Header) -> bool {
    let scope = |it: &Header| [it.registers_left_out, it.may_lack_keys, it.with_items, it.with_bundles];
    first.format >= rest.format
        && scope(first) == scope(rest)
        && first.redis_db0 == rest.redis_db0
        && first.revoked == rest.revoked
}

/// Finds the ends of a file's lines, from the last to the first. A partition may be far larger than the memory.
struct LineEnds<'a> {
    file: &'a mut File,
    /// The buffered bytes before the ends returned so far. `tail_start` is their offset in the file.
    tail: Vec<u8>,
    tail_start: u64,
}

impl LineEnds<'_> {
    /// The offset behind the previous newline.
    fn previous(&mut self) -> io::Result<Option<u64>> {
        loop {
            if let Some(newline) = self.tail.iter().rposition(|&byte| byte == b'\n') {
                self.tail.truncate(newline);
                return Ok(Some(self.tail_start + newline as u64 + 1));
            }
            if self.tail_start == 0 {
                return Ok(None);
            }
            let len = self.tail_start.min(TAIL_LEN);
            self.tail_start -= len;
            self.tail.resize(usize::try_from(len).map_err(io::Error::other)?, 0);
            self.file.seek(SeekFrom::Start(self.tail_start))?;
            self.file.read_exact(&mut self.tail)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use dkvs::Partition;

    use super::*;
    use crate::format::Section;

    fn header(ring: &str, servers: &[&str]) -> Header {
        Header {
            format: 1,
            ring: ring.into(),
            servers: servers.iter().map(ToString::to_string).collect(),
            ..Header::default()
        }
    }

    fn ours() -> Header {
        header("0123456789abcdef", &["a:1", "b:1"])
    }

    fn resume_point_in(content: &[u8]) -> Result<ResumePoint, String> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content).unwrap();
        resume_point(&mut file, &ours(), true).unwrap()
    }

    /// Keys of two partitions, three of each.
    fn keys() -> (Vec<String>, [Partition; 2]) {
        let partition = |key: &String| Partition::of_key(key.as_bytes());
        let all = |of| (0..).map(|n| format!("k{n}")).filter(move |key| partition(key) == of).take(3);
        let mut partitions = [partition(&"a".into()), partition(&"b".into())];
        partitions.sort_unstable();
        (partitions.into_iter().flat_map(all).collect(), partitions)
    }

    #[test]
    fn an_export_goes_on_with_its_last_partition() {
        let (keys, [first, second]) = keys();
        let mut content = line::start(&ours());
        let start = content.len();
        let mut ends = Vec::new();
        for key in &keys {
            writeln!(content, r#"{{"key":"{key}","value":"{}"}}"#, "v".repeat(400_000)).unwrap();
            ends.push(content.len());
        }
        let at = |len: usize, partition| {
            Ok(ResumePoint {
                len: len as u64,
                from: Cursor { section: Section::Keys, partition },
                started: None,
            })
        };
        assert_eq!(resume_point_in(&content), at(ends[2], second), "the tail grows to the whole partition");
        assert_eq!(resume_point_in(&content[..ends[3] + 1]), at(ends[2], second), "half a line");
        for len in [ends[2] + 9, start, start - 1, 0] {
            assert_eq!(
                resume_point_in(&content[..len]),
                at(0, Partition::new(0)),
                "one partition at most: {len}"
            );
        }
        assert!(first < second);
        content.extend(line::end());
        assert_eq!(resume_point_in(&content), at(ends[2], second), "whole, but not renamed");
    }

    #[test]
    fn an_export_begins_anew_if_it_would_save_other_kinds_of_keys() {
        for first in [
            Header { with_bundles: true, ..ours() },
            Header { may_lack_keys: true, ..ours() },
            Header { revoked: ["shop".into()].into(), ..ours() },
            Header { redis_db0: Some("own".into()), ..ours() },
        ] {
            let mut content = line::start(&first);
            for key in keys().0 {
                writeln!(content, r#"{{"key":"{key}","value":"v"}}"#).unwrap();
            }
            assert_eq!(resume_point_in(&content), Ok(ResumePoint::BEGINNING));
        }
    }

    #[test]
    fn other_files_are_left_alone() {
        assert_eq!(resume_point_in(b"my notes"), Err("it is not from an export".into()));
        assert_eq!(resume_point_in(b"my notes\n"), Err("it is not from an export".into()));
        let other_ring =
            |servers: &[&str]| resume_point_in(&line::start(&header("fedcba9876543210", servers)));
        assert_eq!(other_ring(&["c:1"]), Err("it is from another cluster".into()));
        assert_eq!(
            other_ring(&["b:1", "c:1"]),
            Ok(ResumePoint::BEGINNING),
            "a server was replaced meanwhile"
        );
        let mut content = line::start(&ours());
        content.extend(b"{}\n");
        assert!(resume_point_in(&content).is_err());
    }
}
