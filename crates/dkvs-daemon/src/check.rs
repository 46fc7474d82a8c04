//! `dkvs-server check`: scans the data of a stopped server for corruption.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use dkvs_replica::check::{Finding, Summary, check};
use dkvs_storage::{DataDir, DiskConfig, DiskStore, Start, Store};

use crate::advice::{with_advice, with_migration_advice, with_store_advice};
use crate::stderr;

/// The most findings that are listed. Further ones are only counted.
const LISTED_MAX: u64 = 1_000;

/// Checks the data and prints the findings.
pub(crate) fn run(data_dir: &Path) -> ExitCode {
    crate::owner::create_files_as_owner_of(data_dir);
    match check_directory(data_dir) {
        Ok(summary) if summary.findings == 0 => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            stderr::last_line(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn check_directory(path: &Path) -> anyhow::Result<Summary> {
    let began = Instant::now();
    let (dir, start) = DataDir::lock_existing(path).map_err(with_advice)?;
    let owner = dir.owner().map_err(with_advice)?;
    let store = dkvs_migrate::readable_store(&dir).map_err(with_migration_advice)?;
    let store = DiskStore::open(&store, &DiskConfig::default()).map_err(with_store_advice)?;
    let mut out = io::stdout().lock();
    let stop = match start {
        Start::Clean => "stopped cleanly",
        Start::New | Start::Unclean => "not stopped cleanly, or copied",
    };
    // A closed stdout must not abort the check: the exit status matters, and the directory must be closed.
    let _ = writeln!(out, "{}: data of {owner}, {stop}", path.display());
    let mut listed = 0;
    let tell = |finding: Finding| {
        listed += 1;
        if listed <= LISTED_MAX {
            let _ = writeln!(out, "  {finding}");
        }
    };
    let contents = store.contents()?;
    let summary = check(&contents, tell)?;
    drop(contents);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(store.close())?;
    drop(store);
    dir.discard_staging()?;
    if start == Start::Clean {
        // Opening the directory has removed the mark of a clean stop, so it is set again.
        dir.mark_clean()?;
    }
    match print(&summary, began, &mut out) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        Ok(()) | Err(_) => Ok(summary),
    }
}

fn print(summary: &Summary, began: Instant, out: &mut impl Write) -> io::Result<()> {
    let Summary { records, keys, keys_with_siblings, tombstones, bytes, partitions, .. } = summary;
    let Summary { hints, findings, .. } = summary;
    if *findings > LISTED_MAX {
        writeln!(out, "  and {} more", findings - LISTED_MAX)?;
    }
    writeln!(
        out,
        "  records    {records}: {keys} with a value ({keys_with_siblings} with several), {tombstones} deleted"
    )?;
    writeln!(out, "  bytes      {bytes} in {partitions} partitions")?;
    if summary.registers + summary.register_tombstones > 0 {
        writeln!(
            out,
            "  registers  {} with a value, {} deleted",
            summary.registers, summary.register_tombstones
        )?;
    }
    writeln!(out, "  hints      {hints} for other servers")?;
    match findings {
        0 => writeln!(out, "  problems   none")?,
        findings => writeln!(
            out,
            "  problems   {findings}: start the server, and it repairs corrupt records from the other servers. \
             If it does not start, give it an empty directory, and the other servers fill it"
        )?,
    }
    writeln!(out, "  took       {:.1} s", began.elapsed().as_secs_f64())
}
