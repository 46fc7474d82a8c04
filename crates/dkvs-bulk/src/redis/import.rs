//! Copies the keys of a Redis: all six types into registers or a bundle, or only strings into quorum keys.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use dkvs::{Bytes, WallMs};
use dkvs_core::numbering::{LOW_NUMBERS, NoDatabase, is_database};
use dkvs_proto::message::refused::USE_BUNDLE;
use serde::Serialize;

use super::caveats;
use super::connection::RedisServer;
use super::destination::{CopyJob, Destination, Keyspace, is_same_time};
use super::left_out::{KEPT_CHANGING, LeftOut};
use super::measure::{Measured, measure};
use super::outcome::Outcome;
use super::peer::failed;
use super::read::{Wanted, read};
use super::resume::{Resume, ScanPosition};
use super::source::Source;
use super::topology::Topology;
use crate::Report;
use crate::bundle::{self, BundleCollector, Difference, IncomingBundle, OutgoingBundle};
use crate::cluster::{Cluster, Pipeline, UNKNOWN_TIME};
use crate::error::{Error, InputError, is_refusal, with_progress};
use crate::format::{Section, number_of};
use crate::large::{ImportedKey, Keep};
use crate::terminal::{Progress, counted, ctrl_c, grouped, key_text, keys_were, note};

/// The approximate maximum bytes of values that wait in this process to be written.
const BATCH_LEN_MAX: usize = 16 << 20;

#[derive(Default, Serialize)]
struct Imported {
    ok: bool,
    written: u64,
    /// The keys that the cluster already had with the same value.
    known: u64,
    /// The keys deleted from a bundle because Redis lacks them.
    deleted: u64,
    left_out: LeftOut,
    seconds: f64,
    /// Whether some key was left out because of a type that registers would accept.
    #[serde(skip)]
    needs_registers: bool,
    /// The keys for a bundle wait here until all are read.
    #[serde(skip)]
    bundled: Option<BundleCollector>,
    #[serde(skip)]
    resume: Option<Resume>,
    has_resumed: bool,
}

/// The keys of a bundle that an import would add, overwrite or delete.
#[derive(Default)]
struct Affected {
    keys: u64,
    example: Option<Bytes>,
}

/// Copies into the database `number`, or else into that of the URL. `may_replace` allows replacing a bundle that has
/// keys. An import into a bundle saves its progress in the directory `resume_in`, if given.
pub async fn import_redis(
    cluster: &Cluster,
    seed: &RedisServer,
    number: Option<u8>,
    may_replace: bool,
    resume_in: Option<&Path>,
) -> Result<Report<impl Serialize>, Error> {
    let db = destination_of(cluster, number.map_or(seed.url.database, i64::from)).await?.db();
    let into = Destination { cluster, db, may_replace };
    if resume_in.is_some() && into.bundle().is_none() {
        return Err(Error::Usage(
            "--resume is for a bundle. Any other import goes on if you run it again".into(),
        ));
    }
    let mut imported = Imported::default();
    let can_resume = into.bundle().is_none() || resume_in.is_some();
    let ended = tokio::select! {
        ended = import(into, seed, resume_in, &mut imported) => ended,
        () = ctrl_c() => return Err(Error::Interrupted { can_resume }),
    };
    match (ended, imported.written + imported.known) {
        (Err(Error::Redis(reason)), keys @ 1..) => return Err(Error::Redis(with_progress(&reason, keys))),
        (ended, _) => ended?,
    }
    if let Some(resume) = imported.resume.take() {
        if resume.has_resumed {
            note(&format!("the first keys were read {}, and lack any changes since", resume.began()));
        }
        resume.remove();
    }
    imported.note_left_out();
    if imported.needs_registers {
        note(&format!(
            "hashes, lists, sets, sorted sets and streams cannot be quorum keys: to copy them too, {USE_BUNDLE}"
        ));
    }
    if into.bundle().is_none() {
        note("an import deletes nothing: a key that is deleted in Redis stays here, also after a second run");
    } else {
        note("this is no snapshot: if clients still write to Redis, stop them and import again with --yes");
    }
    // In the old numbering, an import without `--db` into quorum keys is a request for only the strings, and scripts
    // rely on exit status 0 despite other types. So only keys that kept changing count as failures then.
    let wants_strings = number.is_none() && into.db.is_none() && seed.url.database == 0;
    let refused =
        if wants_strings { imported.left_out.keys_for(KEPT_CHANGING) } else { imported.left_out.keys() };
    imported.ok = refused == 0;
    Ok(Report { words: imported.in_words(), json: imported, refused })
}

/// The keys that Redis clients of the cluster find under this number.
async fn destination_of(cluster: &Cluster, number: i64) -> Result<Section, Error> {
    let unknown =
        || Error::Usage(format!("DKVS has no database {number}, so name another with --db: {NoDatabase}"));
    let number = u8::try_from(number).ok().filter(|number| is_database(*number)).ok_or_else(unknown)?;
    cluster.refresh().await?;
    // The other numbers have their meaning even before the servers have met.
    let numbering = if LOW_NUMBERS.contains(&number) {
        cluster.decided_numbering().await?
    } else {
        cluster.client.numbering()
    };
    numbering.keyspace(number).map(Section::of).ok_or_else(unknown)
}

async fn import(
    into: Destination<'_>,
    seed: &RedisServer,
    resume_in: Option<&Path>,
    imported: &mut Imported,
) -> Result<(), Error> {
    let begun = Instant::now();
    if into.bundle().is_some() {
        // A cluster without bundles should say so before all keys are read.
        into.cluster.require_bundles().await.map_err(Error::of_registers)?;
    }
    let topology = Topology::find(seed).await?;
    into.cluster.try_learn_time().await;
    let mut position = imported.begin_bundle(into, resume_in, &topology, seed).await?;
    if topology.is_cluster() {
        let masters = counted(topology.servers() as u64, "master");
        note(&format!("this is a Redis Cluster: copying from {masters}"));
    }
    let mut noted = BTreeSet::new();
    let mut field_expiries = 0;
    let mut evicted = 0;
    for server in position.server..topology.servers() {
        let mut source = Source::new(topology.connect(server).await?).await?;
        for other in source.info.databases().filter(|database| *database != seed.url.database) {
            note(&format!(
                "database {other} has keys, too. This run leaves them alone: a URL that ends with /{other} imports them"
            ));
        }
        for caveat in caveats::of_server(&source) {
            if noted.insert(caveat.clone()) {
                note(&caveat);
            }
        }
        field_expiries =
            source.info.hashes_with_field_expiries(seed.url.database).saturating_add(field_expiries);
        position.evicted_before = position.evicted_before.or(source.evicted_keys());
        Box::pin(copy(into, &mut source, position, imported)).await?;
        evicted = source.finish(position.evicted_before).await?.saturating_add(evicted);
        position = ScanPosition { server: server + 1, ..ScanPosition::default() };
        if evicted > 0 {
            // A later run must not resume from this progress, because it may lack the evicted keys.
            imported.resume.take().into_iter().for_each(Resume::remove);
        }
        imported.save_progress(position)?;
    }
    topology.check_slots().await?;
    if let Some(caveat) =
        caveats::of_field_expiries(field_expiries, seed.url.database).filter(|_| into.db.is_some())
    {
        note(&caveat);
    }
    if evicted > 0 {
        imported.note_left_out();
        let reason = format!(
            "it has evicted {} during the import, which may be in neither store. Raise its maxmemory, or stop the \
             programs that write to it",
            counted(evicted, "key")
        );
        return Err(failed(&seed.url, &reason));
    }
    if let Some(bundled) = imported.bundled.take() {
        if imported.left_out.keys() > 0 {
            imported.note_left_out();
            return Err(not_imported(format!(
                "database {} is a bundle, which takes all keys or none, and it would lack {}. Delete or shorten such \
                 keys in Redis, or MOVE them to another database, and run the import again",
                number_of(bundled.db),
                counted(imported.left_out.keys(), "key")
            )));
        }
        let wanted = bundled.finish().await?;
        match imported.replace_bundle(&wanted, into).await {
            Err(Error::Cluster(error)) if is_refusal(&error) => return Err(not_imported(error)),
            ended => ended.map_err(Error::of_registers)?,
        }
    }
    imported.seconds = begun.elapsed().as_secs_f64();
    Ok(())
}

/// Copies the keys of one Redis server, from this position on.
async fn copy(
    into: Destination<'_>,
    source: &mut Source,
    from: ScanPosition,
    imported: &mut Imported,
) -> Result<(), Error> {
    let keyspace = into.keyspace();
    let mut progress = Progress::new(source.retry(async |source| source.redis.size().await).await?);
    let mut pipeline = Pipeline::new(into.cluster);
    let mut seen = from.seen;
    let mut cursor = Some(from.cursor);
    while let Some(keys) = source.next_page(&mut cursor).await? {
        seen += keys.len() as u64;
        let measured = source.retry(async |source| measure(source, &keys, keyspace).await).await?;
        for batch in imported.batches(measured, keyspace) {
            let outcomes = source.retry(async |source| read(source, &batch, keyspace).await).await?;
            let has_ttls = outcomes.iter().any(Outcome::has_ttl);
            let now =
                if has_ttls { source.keep_alive(into.cluster.exact_time()).await? } else { UNKNOWN_TIME };
            let entries = imported.entries(batch, outcomes, now);
            source.keep_alive(imported.write(entries, into.db, &mut pipeline)).await?;
            progress.update(seen, || format!("{} keys", grouped(seen)));
        }
        if let Some(cursor) = cursor.filter(|_| imported.resume.as_ref().is_some_and(Resume::is_save_due)) {
            imported.save_progress(ScanPosition { cursor, seen, ..from })?;
        }
    }
    Ok(())
}

fn not_imported(reason: impl std::fmt::Display) -> Error {
    Error::NotChanged(format!("nothing was imported: {reason}"))
}

impl Affected {
    fn add(&mut self, key: Bytes) {
        self.keys += 1;
        self.example = Some(key);
    }

    fn in_words(&self, verb: &str) -> Option<String> {
        let example = key_text(self.example.as_ref()?);
        Some(format!("{verb} {}, such as \"{example}\"", counted(self.keys, "key")))
    }
}

impl Imported {
    /// Prepares to collect the keys, if the destination is a bundle. Returns the position at which the scan begins.
    async fn begin_bundle(
        &mut self,
        into: Destination<'_>,
        resume_in: Option<&Path>,
        topology: &Topology,
        seed: &RedisServer,
    ) -> Result<ScanPosition, Error> {
        let Some((db, directory)) = into.bundle().zip(resume_in) else {
            // Redis returns no key that has expired.
            self.bundled = into.bundle().map(|db| BundleCollector::new(db, Keep::Elements, UNKNOWN_TIME));
            return Ok(ScanPosition::default());
        };
        let (resume, collector) =
            Resume::open(directory, topology, &seed.url, db, into.cluster.clock.clone()).await?;
        if resume.has_resumed {
            note(&format!(
                "going on with {}, from an import that began {}. Remove it to begin anew",
                directory.display(),
                resume.began()
            ));
        }
        self.has_resumed = resume.has_resumed;
        self.bundled = Some(collector);
        Ok(self.resume.insert(resume).position())
    }

    /// Saves the progress of a resumable import. It stops saving once a key is left out, so that the next run reads
    /// that key again.
    fn save_progress(&mut self, position: ScanPosition) -> Result<(), Error> {
        match (&mut self.resume, &mut self.bundled) {
            (Some(resume), Some(collector)) if self.left_out.keys() == 0 => resume.save(position, collector),
            _ => Ok(()),
        }
    }

    /// Counts the keys that do not fit, and divides the others into batches.
    fn batches(&mut self, keys: Vec<Measured>, into: Keyspace) -> Vec<Vec<Wanted>> {
        let mut batches = Vec::<Vec<_>>::new();
        let mut len = 0;
        for found in keys {
            self.needs_registers |= found.kind().is_some_and(|kind| !into.takes(kind));
            match (found.fit(into), batches.last_mut()) {
                (Err(reason), _) => self.left_out.add(&reason, &found.key),
                (Ok(kind), Some(batch)) if len + found.len <= BATCH_LEN_MAX => {
                    len += found.len;
                    batch.push(Wanted { found, kind });
                }
                (Ok(kind), _) => {
                    len = found.len;
                    batches.push(vec![Wanted { found, kind }]);
                }
            }
        }
        batches
    }

    /// Counts the keys that could not be read, and returns those that were. Keys that were deleted are skipped.
    fn entries(&mut self, batch: Vec<Wanted>, outcomes: Vec<Outcome>, now: WallMs) -> Vec<ImportedKey> {
        let mut entries = Vec::with_capacity(batch.len());
        for (Wanted { found, kind }, outcome) in batch.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Value(value, ttl) => {
                    let expires = ttl.map(|ttl| ttl.expiry(now));
                    entries.push(ImportedKey { key: found.key, kind, value, expires });
                }
                Outcome::Gone => {}
                Outcome::Misfit(reason) => self.left_out.add(&reason, &found.key),
                Outcome::Torn => self.left_out.add(KEPT_CHANGING, &found.key),
            }
        }
        entries
    }

    async fn write(
        &mut self,
        entries: Vec<ImportedKey>,
        db: Option<u8>,
        pipeline: &mut Pipeline<'_, CopyJob>,
    ) -> Result<(), Error> {
        if let Some(bundled) = &mut self.bundled {
            for entry in entries {
                match (bundled.push(entry).await, &self.resume) {
                    (Err(InputError::Spool(error)), Some(resume)) => return Err(resume.failure(error)),
                    (pushed, _) => pushed.map_err(|error| error.into_error(not_imported))?,
                }
            }
            return Ok(());
        }
        for entry in entries {
            pipeline.push(CopyJob { db, entry });
        }
        pipeline.flush();
        while let Some(is_written) = pipeline.next().await {
            if is_written.map_err(|error| error.after(self.written + self.known))? {
                self.written += 1;
            } else {
                self.known += 1;
            }
        }
        Ok(())
    }

    async fn replace_bundle(&mut self, wanted: &IncomingBundle, into: Destination<'_>) -> Result<(), Error> {
        let mut found = OutgoingBundle::open(into.cluster, wanted.db).await?;
        let mut added = Affected::default();
        let mut changed = Affected::default();
        let mut extra = Affected::default();
        let count = |key, difference| match difference {
            Difference::Same => self.known += 1,
            Difference::Missing => added.add(key),
            Difference::Changed => changed.add(key),
            Difference::Extra => extra.add(key),
        };
        bundle::compare(wanted, &mut found, is_same_time, count).await?;
        self.written += added.keys + changed.keys;
        self.deleted += extra.keys;
        let number = number_of(wanted.db);
        let refuse = |reason: String| Err(Error::refusal(reason));
        // A wrong URL, or a Redis that has restarted empty, is more likely than a wish to delete all keys.
        if wanted.key_count == 0 && extra.keys > 0 {
            return refuse(format!(
                "the database in Redis is empty, and database {number} here has {}. Check the URL and its database \
                 number. To empty the bundle, run FLUSHDB in it",
                counted(extra.keys, "key")
            ));
        }
        // Adding a key also needs `--yes`, because it may undo work: a queue that workers have drained here is a key
        // that only Redis has.
        let effects = [changed.in_words("overwrite"), extra.in_words("delete"), added.in_words("add")];
        let effects = Vec::from_iter(effects.into_iter().flatten());
        let is_in_use = self.known + changed.keys + extra.keys > 0;
        if is_in_use && !effects.is_empty() && !into.may_replace {
            // The saved progress is removed. The run with `--yes` may come much later, as the final import, and must
            // read all keys again.
            self.resume.take().into_iter().for_each(Resume::remove);
            return refuse(format!(
                "database {number} is a bundle, which an import replaces as a whole. That would {}. Add --yes if you \
                 are sure",
                effects.join(", and ")
            ));
        }
        if self.written + self.deleted == 0 {
            return Ok(());
        }
        wanted.store(into.cluster, (!into.may_replace).then_some(&found)).await
    }

    fn note_left_out(&self) {
        self.left_out.lines().for_each(|line| note(&format!("left out {line}")));
    }

    fn in_words(&self) -> String {
        let Self { written, known, seconds, .. } = self;
        let known = match known {
            0 => String::new(),
            1 => "; 1 was there already".into(),
            _ => format!("; {} were there already", grouped(*known)),
        };
        let deleted =
            if self.deleted == 0 { String::new() } else { format!("; {} deleted", keys_were(self.deleted)) };
        format!("{} keys in {seconds:.1} s{known}{deleted}", grouped(*written))
    }
}
