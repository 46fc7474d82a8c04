//! The commands on all keys. This file opens the cluster, prompts the user and prints, and `dkvs-bulk` does the work.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Instant;

use dkvs::{Bytes, Client, Role, Scope, ServerName};
use dkvs_bulk::terminal::{note, until_ctrl_c};
use dkvs_bulk::{
    Backup, Export, ImportOptions, Input, Pass, RedisServer, RedisUrl, Restore, Selection, TlsFiles,
    local_time_ms,
};
use rustyline::error::ReadlineError;
use rustyline::{Behavior, Config, DefaultEditor};
use serde::Serialize;

use crate::args::Common;
use crate::args::backup::RestoreOp;
use crate::args::bulk::{BulkOp, ExportOp, ImportOp, Place};
use crate::connect::{Cluster, copies, require_all_databases, role};
use crate::failure::Failure;
use crate::keys;
use crate::output::{Format, OutcomeJson, Output};

/// A bulk job reads many keys at once, and learns their lengths only from the answers. So it receives only this many
/// bytes of long answers at a time.
const ANSWERS_LEN_MAX: usize = 16 << 20;

#[derive(Serialize)]
struct CheckJson<J> {
    #[serde(flatten)]
    outcome: OutcomeJson,
    #[serde(flatten)]
    check: J,
}

pub(crate) async fn run(op: &BulkOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let common = &Common { answers_len_max: Some(ANSWERS_LEN_MAX), ..common.clone() };
    if !matches!(op, BulkOp::Keys(_) | BulkOp::Verify { .. } | BulkOp::Import(ImportOp { check: true, .. })) {
        require_all_databases(
            common,
            "backups, restores, exports and imports, as they work on all databases",
        )?;
    }
    match op {
        BulkOp::Keys(op) => keys::run(op, common, out).await,
        BulkOp::Export(ExportOp { target: Place::File(file), from, resume, .. }) => {
            export(file, from.as_ref(), *resume, common, out).await
        }
        BulkOp::Export(ExportOp { target: Place::Redis(url), db, yes, tls, .. }) => {
            let target = RedisServer::new(url, &tls.into())?;
            out.report(dkvs_bulk::export_redis(&open(common).await?, &target, *db, *yes).await?)
        }
        BulkOp::Import(ImportOp { source: Place::File(file), .. }) => {
            let input = open_input(file)?;
            out.report(dkvs_bulk::import(&open(common).await?, input).await?)
        }
        BulkOp::Import(ImportOp { source: Place::Redis(url), check: true, tls, .. }) => {
            check(url, &tls.into(), out).await
        }
        BulkOp::Import(ImportOp { source: Place::Redis(url), db, follow, yes, allow_loss, tls, .. }) => {
            let seed = RedisServer::new(url, &tls.into())?;
            let options =
                ImportOptions { number: *db, may_replace: *yes, may_lose: *allow_loss, follows: *follow };
            out.report(Box::pin(dkvs_bulk::import_redis(&open(common).await?, &seed, options)).await?)
        }
        BulkOp::Backup { file } => backup(file, common, out).await,
        BulkOp::Verify { file } => verify(file, out).await,
        BulkOp::Restore(op) => restore(op, common, out).await,
    }
}

async fn export(
    file: &Path,
    server: Option<&ServerName>,
    may_resume: bool,
    common: &Common,
    out: &mut Output,
) -> Result<(), Failure> {
    if is_stdout(file) {
        if may_resume {
            return Err(Failure::Usage("an export to stdout cannot be resumed: name a file".into()));
        }
        out.begin_list();
    }
    let export = if let Some(server) = server {
        note(
            "this export has the latest value of each key on one server: no other siblings, expiries or registers, \
             no bundles, and no collections that merge",
        );
        Export::of_server(Cluster::of_server(common, server).await?.into()).await?
    } else {
        let cluster = open(common).await?;
        let accepts_minority = accepts_minority(&cluster.client, common);
        Export::of(cluster, accepts_minority, "export").await?
    };
    if is_stdout(file) {
        let is_terminal = out.is_terminal();
        return Ok(export.to_stdout(out.stdout(), is_terminal).await?);
    }
    out.report(export.to_file(file, may_resume).await?)
}

async fn backup(file: &Path, common: &Common, out: &mut Output) -> Result<(), Failure> {
    if is_stdout(file) {
        if out.is_terminal() {
            return Err(Failure::Usage("a backup is binary: name a file, or redirect stdout".into()));
        }
        out.begin_list();
    }
    let cluster = until_ctrl_c(open_strict(common)).await?;
    let accepts_minority = accepts_minority(&cluster.client, common);
    let backup = until_ctrl_c(Backup::of(cluster, accepts_minority)).await?;
    if is_stdout(file) {
        Ok(backup.to_stdout(out.stdout()).await?)
    } else {
        out.report(backup.to_file(file).await?)
    }
}

async fn verify(file: &Path, out: &mut Output) -> Result<(), Failure> {
    let summary = dkvs_bulk::verify(open_input(file)?).await?;
    if out.format() == Format::Json {
        return out.json(&summary.json());
    }
    out.text(format_args!("OK {}\n", summary.title(local_time_ms())))?;
    out.rows(&summary.rows())?;
    out.finish()?;
    summary.note_caveats();
    Ok(())
}

async fn check(url: &RedisUrl, files: &TlsFiles, out: &mut Output) -> Result<(), Failure> {
    let check = dkvs_bulk::check_redis(&RedisServer::new(url, files)?, files).await?;
    let failure = if check.fits() { None } else { Some(Failure::DoesNotFit) };
    let shown = if out.format() == Format::Json {
        out.json(&CheckJson { outcome: OutcomeJson::of(failure.as_ref()), check: check.json() })
    } else {
        out.text(format_args!("{}\n", check.text()))
    };
    let shown = shown.and_then(|()| out.finish());
    // A closed pipe counts as success, so it must not hide that the Redis does not fit.
    failure.map_or(shown, Err)
}

async fn restore(op: &RestoreOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let begun = Instant::now();
    let restore = until_ctrl_c(Box::pin(open_restore(op, common))).await?;
    let plan = restore.plan().await?;
    let closes = restore.closes_low_numbers();
    let revoked = restore.new_revoked();
    if op.dry_run || (plan.changes() == 0 && !closes && revoked.is_none()) {
        let words = if op.dry_run {
            format!("dry run\n{}", restore.in_words(&plan))
        } else {
            format!("nothing to change: {}", plan.in_words())
        };
        return out.summary(&words, &restore.json(&plan, op.dry_run, begun.elapsed()));
    }
    let can_ask = !op.yes && io::stdin().is_terminal() && io::stderr().is_terminal();
    if can_ask || out.format() != Format::Json {
        note(&restore.in_words(&plan));
    }
    if closes && role(common)? < Role::Admin {
        return Err(Failure::NotChanged(
            "closing the Redis databases 0 to 15 needs a credential with the role admin. If all programs use the new \
             numbers, add --new-numbers instead"
                .into(),
        ));
    }
    let pass = if op.yes {
        Pass::Overwrite
    } else if plan.only_adds() && until_ctrl_c(restore.is_cluster_empty()).await? {
        Pass::Fill
    } else if can_ask {
        ask("restore").map(|()| Pass::Overwrite)?
    } else {
        let changes = plan.changes_in_words();
        let closing = if closes { ", and close the Redis databases 0 to 15" } else { "" };
        let revoked = revoked.map(|names| format!(", and revoke {names}")).unwrap_or_default();
        return Err(Failure::NotChanged(format!(
            "this would {changes}{closing}{revoked}. Nothing was changed. Add --yes if you are sure"
        )));
    };
    let begun = Instant::now();
    let done = restore.apply(pass).await?;
    let time = begun.elapsed();
    out.summary(
        &format!("{}, in {:.1} s", done.in_words(), time.as_secs_f64()),
        &restore.json(&done, false, time),
    )
}

async fn open_restore(op: &RestoreOp, common: &Common) -> Result<Restore, Failure> {
    let prefix = at_most_one(&op.prefix, "--prefix")?;
    let number = at_most_one(&op.db, "--db")?;
    // An unset variable of a script must not roll back the whole cluster.
    if prefix.as_ref().is_some_and(Bytes::is_empty) {
        return Err(Failure::Usage("--prefix is empty: to restore all keys, leave it out".into()));
    }
    if !op.dry_run && role(common)? < Role::Write {
        return Err(Failure::NotChanged(
            "a restore needs a credential with the role write: make one with 'dkvs-server keygen --client NAME \
             --role write'"
                .into(),
        ));
    }
    let selection = Selection {
        prefix,
        names: op.names.iter().cloned().collect(),
        number,
        has_new_numbers: op.new_numbers,
    };
    Restore::open(open_input(&op.file)?, selection, open_strict(common)).await
}

/// The value of an option. Elsewhere the last one counts, but a restore would then skip keys that the user has named.
fn at_most_one<T: Clone>(values: &[T], option: &str) -> Result<Option<T>, Failure> {
    if values.len() > 1 {
        return Err(Failure::Usage(format!("{option} is given several times: run a restore for each")));
    }
    Ok(values.first().cloned())
}

/// Prompts for confirmation, and fails unless the user agrees. The line editor reads Ctrl-C as a key, so no thread is
/// left reading stdin when the interactive prompt returns.
pub(crate) fn ask(verb: &str) -> Result<(), Failure> {
    let editor = DefaultEditor::with_config(Config::builder().behavior(Behavior::PreferTerm).build());
    match editor.and_then(|mut editor| editor.readline(&format!("Type yes to {verb}: "))) {
        Ok(answer) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        Ok(_) | Err(ReadlineError::Eof) => Err(Failure::NotChanged("nothing was changed".into())),
        Err(ReadlineError::Interrupted) => Err(Failure::Interrupted { can_resume: false }),
        Err(error) => Err(Failure::Terminal(error.to_string())),
    }
}

/// Opens the cluster so that reads and listings find every write that was acknowledged with the cluster's default W,
/// unless `-r` asks for less. The cluster's defaults for reads may not ensure that: they may have a sloppy quorum, R +
/// W <= N, or a single datacenter.
async fn open_strict(common: &Common) -> Result<dkvs_bulk::Cluster, Failure> {
    let common =
        Common { sloppy: false, strict: true, scope: common.scope.or(Some(Scope::Each)), ..common.clone() };
    let cluster = open(&common).await?;
    cluster.refresh().await?;
    if cluster.client.scope() != Scope::Each && cluster.client.ring().datacenters().len() > 1 {
        note(
            "this scope may miss the latest writes of other datacenters: only --scope each finds every write",
        );
    }
    let quorum = cluster.client.quorum(None, None, None)?;
    // This is the smallest R that overlaps every write quorum.
    let needed = quorum.n() + 1 - quorum.w();
    if quorum.r() >= needed {
        return Ok(cluster);
    }
    if let Some(r) = common.r {
        note(&format!("-r {r} may miss keys and their latest values: only -r {needed} finds every write"));
        return Ok(cluster);
    }
    let cluster = open(&Common { r: Some(needed), ..common }).await?;
    cluster.refresh().await?;
    Ok(cluster)
}

async fn open(common: &Common) -> Result<dkvs_bulk::Cluster, Failure> {
    Ok(Cluster::open(common).await?.into())
}

/// Whether the user has asked for the keys of a cluster that has lost its majority, as with `-r 1`.
fn accepts_minority(client: &Client, common: &Common) -> bool {
    common.r.is_some_and(|r| 2 * r <= copies(client))
}

fn open_input(path: &Path) -> Result<Input, Failure> {
    Ok(if path == Path::new("-") { Input::stdin() } else { Input::open(path)? })
}

/// Whether a file to write is stdout, where no summary may follow the data.
fn is_stdout(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].map(Path::new).contains(&path)
}
