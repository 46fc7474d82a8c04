//! `import` from a file: adds the keys of an export, many of them concurrently.

mod add;

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;
use serde::Serialize;

use self::add::{AddJob, Added, add_bundle};
use crate::Report;
use crate::bundle::{BundleLines, IncomingBundle};
use crate::cluster::{Cluster, Pipeline, names_in_words};
use crate::error::{Error, InputError, REFUSED_SHOWN, is_refusal};
use crate::format::{Block, Header, Holds, Input, Joiner, Line, check_names, read_blocks, trimmed};
use crate::large::Keep;
use crate::terminal::note;
use crate::terminal::{Progress, counted, ctrl_c, grouped, key_text, keys_were, one_line};

#[derive(Default, Serialize)]
struct Imported {
    ok: bool,
    /// Keys in the file, items and registers included.
    keys: u64,
    written: u64,
    /// Registers and keys of bundles among the written keys.
    registers: u64,
    /// Keys of bundles among `registers`. Text for people does not call them registers.
    #[serde(skip)]
    bundled: u64,
    /// Registers that had a value already.
    registers_skipped: u64,
    /// Keys whose values became siblings of values that the cluster already had.
    beside: u64,
    /// Keys whose values the cluster already had.
    known: u64,
    expired: u64,
    /// Keys that have only deletions in the file.
    deleted: u64,
    refused: u64,
    seconds: f64,
    /// Where Redis clients find each keyspace of the file, if it has another number now.
    #[serde(skip)]
    moves: BTreeMap<Keyspace, Option<String>>,
}

pub async fn import(cluster: &Cluster, input: Input) -> Result<Report<impl Serialize>, Error> {
    let imported = tokio::select! {
        imported = import_lines(cluster, input) => imported?,
        () = ctrl_c() => return Err(Error::Interrupted { can_resume: true }),
    };
    imported.moves.values().flatten().for_each(|text| note(text));
    Ok(Report { words: imported.in_words(), refused: imported.refused, json: imported })
}

async fn import_lines(cluster: &Cluster, input: Input) -> Result<Imported, Error> {
    let begun = Instant::now();
    // Only the view says whether the servers support runs (batched writes). If no server answers, the write of the
    // first key reports that.
    let _ = cluster.client.refresh().await;
    cluster.try_learn_time().await;
    let name = input.name.clone();
    let mut progress = Progress::new(input.size);
    let mut blocks = read_blocks(input.into_reader());
    let mut imported = Imported::default();
    let mut pipeline = Pipeline::new(cluster);
    // Exports may be concatenated, so each start line needs an end line.
    let mut starts = 0_u64;
    let mut ends = 0_u64;
    let mut last_number = 0;
    let mut joiner = Joiner::new(Keep::Elements);
    let mut moves = BTreeMap::new();
    let mut bundles = BundleLines::new(Keep::Elements, cluster.now());
    let bad_line = 'file: loop {
        let has_capacity = pipeline.has_capacity();
        // Keep polling requests while the next block is read, which may take longer than their timeouts.
        let block = tokio::select! {
            biased;
            Some((key, added)) = pipeline.next() => {
                imported.add(key, added, &progress)?;
                continue;
            }
            block = blocks.recv(), if has_capacity => block,
        };
        let Block { lines, mut values, first, read } = match block {
            None => break joiner.check_end().err().map(|reason| (last_number + 1, reason)),
            Some(Ok(block)) => block,
            Some(Err(error)) if last_number == 0 && error.raw_os_error().is_some() => {
                return Err(Error::Usage(format!("cannot read {name}: {error}")));
            }
            Some(Err(error)) => break Some((last_number + 1, unreadable(&error))),
        };
        for (number, line) in (first..).zip(lines.split_inclusive(|&byte| byte == b'\n')) {
            last_number = number;
            let (key, holds) = match trimmed(line) {
                b"" => continue,
                line => match read_line(&mut joiner, &mut bundles, &mut moves, line, values.take()).await {
                    Ok(Some(Line::Start(header))) => {
                        if let Some(reason) = revives_clients(cluster, &header).await? {
                            break 'file Some((number, reason));
                        }
                        starts += 1;
                        continue;
                    }
                    Ok(Some(Line::End)) => {
                        ends += 1;
                        continue;
                    }
                    Ok(Some(Line::Key { key, holds })) => (key, holds),
                    Ok(None) => {
                        progress.update(read, || format!("{} keys", grouped(imported.keys)));
                        // Finish the writes in flight. Nothing polls them while parts are joined or a bundle is sorted,
                        // which may take longer than their timeouts.
                        while let Some((key, added)) = pipeline.next().await {
                            imported.add(key, added, &progress)?;
                        }
                        continue;
                    }
                    Err(InputError::Invalid(reason)) => break 'file Some((number, reason)),
                    Err(InputError::Spool(error)) => return Err(Error::Spool(error)),
                },
            };
            while !pipeline.has_capacity()
                && let Some((key, added)) = pipeline.next().await
            {
                imported.add(key, added, &progress)?;
            }
            pipeline.push(AddJob { key, holds });
            progress.update(read, || format!("{} keys", grouped(imported.keys)));
        }
        // Batches that are not full yet are sent now, because a pipe may deliver nothing for a long time.
        pipeline.flush();
    };
    // The writes in flight finish even after a bad line, so that the error can say what was imported.
    pipeline.flush();
    while let Some((key, added)) = pipeline.next().await {
        imported.add(key, added, &progress)?;
    }
    let keys = imported.keys - imported.refused;
    if (bad_line.is_some() || starts != ends) && !bundles.is_empty() {
        progress.note("no key of a bundle was imported: bundles are written only from a whole file");
    }
    if let Some((number, reason)) = bad_line {
        return Err(bad_file(&name, number, &one_line(&reason), keys));
    }
    if starts != ends {
        return Err(Error::BadFile(format!(
            "{name} is not whole: its export was interrupted, or it was cut off since. Its {} imported",
            keys_were(keys)
        )));
    }
    let bad_end = |reason: String| bad_file(&name, last_number, &reason, keys);
    for bundle in bundles.finish().await.map_err(|error| error.into_error(bad_end))? {
        imported.add_bundle(&bundle, Box::pin(add_bundle(cluster, &bundle)).await, &progress)?;
    }
    if starts == 0 && imported.keys == 0 {
        return Err(Error::BadFile(format!(
            "{name} is empty, and even an export without keys has two lines: the command that wrote it may have \
             failed. Nothing was imported"
        )));
    }
    Ok(Imported { ok: imported.refused == 0, seconds: begun.elapsed().as_secs_f64(), moves, ..imported })
}

/// Why the file's keys would become readable for revoked clients, if they would. An import asks no question, so it
/// leaves the revocation, which is final, to the operator.
async fn revives_clients(cluster: &Cluster, header: &Header) -> Result<Option<String>, Error> {
    let names = cluster.unrevoked(&header.revoked).await?;
    Ok((!names.is_empty()).then(|| {
        format!(
            "its cluster has revoked {}, and this one has not: add them to the setting revoked, or use 'restore'. If \
             this cluster has another key, remove \"revoked\" from the line",
            names_in_words(&names)
        )
    }))
}

/// Parses a line. `None` if it is kept for later, as a part of a collection or a key of a bundle. Notes in `moves`
/// whether the line's keyspace has another number now.
async fn read_line(
    joiner: &mut Joiner,
    bundles: &mut BundleLines,
    moves: &mut BTreeMap<Keyspace, Option<String>>,
    line: &[u8],
    values: Option<dkvs::Bytes>,
) -> Result<Option<Line>, InputError> {
    let line = joiner.read(line, values)?;
    if let Some(Line::Key { key, holds }) = &line {
        check_names(key, holds).await?;
        if let Some(keyspace) = holds.section(key).keyspace() {
            moves.entry(keyspace).or_insert_with(|| joiner.header.move_in_words(keyspace));
        }
    }
    match line {
        Some(Line::Key { key, holds: Holds::Register(line) }) if line.is_bundled() => {
            bundles.push(key, line).await.map(|()| None)
        }
        line => Ok(line),
    }
}

/// The error for a malformed line, before which `keys` keys were imported.
fn bad_file(name: &str, number: u64, reason: &str, keys: u64) -> Error {
    let before = match keys {
        0 => "Nothing was imported".into(),
        keys => format!(
            "Imported before this line: {}. Correct the file, and import it again",
            counted(keys, "key")
        ),
    };
    Error::BadFile(format!("{name}, line {number}: {reason}. {before}"))
}

fn unreadable(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        "the gzip data is cut off".into()
    } else if error.kind() == io::ErrorKind::InvalidInput {
        format!("the gzip data is corrupt, and values before this line may be wrong: {error}")
    } else {
        error.to_string()
    }
}

impl Imported {
    /// Counts a key. A refused one does not end the import.
    fn add(
        &mut self,
        key: dkvs::Bytes,
        added: Result<Added, Error>,
        progress: &Progress,
    ) -> Result<(), Error> {
        self.keys += 1;
        match added {
            Ok(Added::Written) => self.written += 1,
            Ok(Added::Beside) => {
                self.written += 1;
                self.beside += 1;
            }
            Ok(Added::Register) => {
                self.written += 1;
                self.registers += 1;
            }
            Ok(Added::Taken) => self.registers_skipped += 1,
            Ok(Added::Known) => self.known += 1,
            Ok(Added::Expired) => self.expired += 1,
            Ok(Added::Deleted) => self.deleted += 1,
            Err(Error::Cluster(error)) if is_refusal(&error) => {
                self.refused += 1;
                if self.refused <= REFUSED_SHOWN {
                    progress.note(&format!("{} was not imported: {error}", key_text(&key)));
                }
            }
            Err(error) => return Err(error.after(self.keys - self.refused - 1)),
        }
        Ok(())
    }

    /// Like [`add`](Self::add), but counts all keys of a bundle. `added` is the number of keys that the bundle has
    /// gained.
    fn add_bundle(
        &mut self,
        bundle: &IncomingBundle,
        added: Result<u64, Error>,
        progress: &Progress,
    ) -> Result<(), Error> {
        match added {
            Ok(added) => {
                self.written += added;
                self.registers += added;
                self.bundled += added;
                self.known += bundle.key_count - added;
            }
            Err(Error::Cluster(error)) if is_refusal(&error) => {
                self.refused += bundle.key_count;
                progress.note(&format!(
                    "database {} was not imported: {error}",
                    numbering::number_of_stored(bundle.db)
                ));
            }
            Err(error) => return Err(error.after(self.keys - self.refused)),
        }
        self.keys += bundle.key_count + bundle.expired;
        self.expired += bundle.expired;
        Ok(())
    }

    fn in_words(&self) -> String {
        let mut text = format!("{} keys in {:.1} s", grouped(self.written), self.seconds);
        for (count, one, many, rest) in [
            (self.registers - self.bundled, "of them is a register", "of them are registers", ""),
            (self.beside, "now has", "now have", " siblings, because the cluster had other values"),
            (self.known, "was", "were", " there already"),
            (
                self.registers_skipped,
                "register was skipped, because it has",
                "registers were skipped, because they have",
                " a value",
            ),
            (self.expired, "has", "have", " expired"),
            (self.deleted, "was", "were", " skipped, because an import does not delete"),
            (self.refused, "was", "were", " refused"),
        ] {
            if count > 0 {
                let words = if count == 1 { one } else { many };
                text.push_str(&format!("; {} {words}{rest}", grouped(count)));
            }
        }
        text
    }
}
