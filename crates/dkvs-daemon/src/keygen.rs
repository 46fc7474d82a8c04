//! `dkvs-server keygen`: creates and rotates the cluster key, and derives credentials from it. The key is a file of
//! numbered *secrets*. Servers accept credentials made from any of them, and use one for their own calls, so a key can
//! be rotated without a stop.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use dkvs_auth::Secrets;
use rustix::fs::{FileType, Mode, fchmod, fstat, stat};

use crate::args::Keygen;
use crate::config::check_path;

const FILE_DEFAULT: &str = "cluster.key";

const NEXT: &str = "Next: copy it to every server, and have the server read it: pkill -HUP dkvs-server";

pub(crate) fn run(plan: &Keygen) -> anyhow::Result<()> {
    let Keygen { file: named, client, role, db, output, if_missing, open, add, first, drop } = plan;
    let file = named.as_deref().unwrap_or(Path::new(FILE_DEFAULT));
    check_path("FILE", file, Path::new(""))?;
    let shown = file.display();
    if let (Some(client), Some(role)) = (client, role) {
        let secrets = Secrets::read(file)?;
        let credential = match db {
            Some(limit) => secrets.limited_credential(*role, client, *limit)?,
            None => secrets.credential(*role, client),
        };
        let line = format!("{}\n", *credential.line());
        return match output {
            Some(output) => write_credential(output, &line, file),
            None => print(&line),
        };
    }
    if *if_missing && file.exists() {
        Secrets::read(file)?;
        return Ok(writeln!(io::stderr(), "{shown} has a key already")?);
    }
    if !add && first.is_none() && drop.is_none() {
        let make = if *open { Secrets::beside_open } else { Secrets::new };
        let secrets = make(rand::random());
        if named.is_none() || file == Path::new("-") || is_stdout(file) {
            return print(&secrets.text());
        }
        create(file, &secrets)?;
        // The message goes to stderr, so that `keygen FILE > OTHER` leaves nothing in OTHER that looks like a key.
        let next = format!("Next: copy it to every server, and start each with --cluster-key {shown}");
        return Ok(writeln!(io::stderr(), "{shown} has a new key. {next}")?);
    }
    let mut secrets = Secrets::read(file)?;
    if *add {
        let number = secrets.add(rand::random());
        let number =
            number.with_context(|| format!("{shown} has no room for another secret: drop one first"))?;
        replace(file, &secrets)?;
        return print(&format!("{shown} has secret {number} now. {NEXT}\n"));
    }
    if let Some(number) = *first {
        ensure!(secrets.use_first(number), "{shown} has no secret {number}");
        replace(file, &secrets)?;
        return print(&format!("{shown} uses secret {number} now. {NEXT}\n"));
    }
    if let Some(number) = *drop {
        ensure!(
            secrets.drop_unused(number),
            "{shown} has no secret {number}, or uses it: --use another one first"
        );
        replace(file, &secrets)?;
        // The file cannot tell whether a client still uses the dropped secret.
        return print(&format!(
            "{shown} has no secret {number} any more. Look at dkvs-client status first: if it still shows secret \
             {number}, some callers would be refused. {NEXT}\n"
        ));
    }
    Ok(())
}

/// Writes a credential to `path`, but never over a key.
fn write_credential(path: &Path, line: &str, key: &Path) -> anyhow::Result<()> {
    let shown = path.display();
    check_path("--output", path, Path::new(""))?;
    // Only a regular file is read, because reading a pipe or a terminal would block.
    let present = if path.is_file() { fs::read_to_string(path).ok() } else { None };
    ensure!(
        present.is_none_or(|text| Secrets::parse(text.trim_start_matches('\u{feff}'), "").is_err())
            && fs::canonicalize(path).ok() != fs::canonicalize(key).ok(),
        "{shown} has a cluster's key, and was left as it is: choose another name for --output"
    );
    // A file that is closed to others keeps its mode: a service may read it through its group, and must be able to read
    // the new credential too.
    let opened = if is_closed_to_others(path) { File::create(path) } else { create_private(path) };
    let written = opened.and_then(|mut file| file.write_all(line.as_bytes()));
    written.with_context(|| format!("cannot write {shown}"))
}

fn is_closed_to_others(path: &Path) -> bool {
    stat(path).is_ok_and(|file| !Mode::from_raw_mode(file.st_mode).intersects(Mode::RWXO))
}

/// Creates a key file. It never overwrites one, because all of a cluster's credentials depend on it.
fn create(path: &Path, secrets: &Secrets) -> anyhow::Result<()> {
    let shown = path.display();
    let mut file = match private().create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            bail!(
                "{shown} exists, and was left as it is: choose another name, or add a secret to it with --add"
            )
        }
        opened => opened.with_context(|| format!("cannot create {shown}"))?,
    };
    let written = file.write_all(secrets.text().as_bytes()).and_then(|()| file.sync_all());
    // A partial file would make the next attempt fail.
    written.inspect_err(|_| drop(fs::remove_file(path))).with_context(|| format!("cannot write {shown}"))
}

/// Whether stdout is redirected to this empty file, as in `keygen FILE > FILE`.
fn is_stdout(path: &Path) -> bool {
    let Ok(file) = stat(path) else { return false };
    let Ok(out) = fstat(io::stdout()) else { return false };
    (file.st_dev, file.st_ino, file.st_size) == (out.st_dev, out.st_ino, 0)
}

/// Replaces a key file atomically.
fn replace(path: &Path, secrets: &Secrets) -> anyhow::Result<()> {
    let write = || -> io::Result<()> {
        // Replace the target of a symbolic link, because servers may read the target directly.
        let path = fs::canonicalize(path)?;
        let new = path.with_extension("new");
        let mut file = create_private(&new)?;
        keep_access(&file, &path)?;
        file.write_all(secrets.text().as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Gives `new` the owner, group and mode of `old`. Root may change a key that a server reads as another user.
fn keep_access(new: &File, old: &Path) -> io::Result<()> {
    let old = fs::metadata(old)?;
    // Only root can give a file away.
    if rustix::process::geteuid().is_root() {
        fchown(new, Some(old.uid()), Some(old.gid()))?;
        new.set_permissions(old.permissions())?;
    }
    Ok(())
}

/// Creates a file that only its owner can read.
fn create_private(path: &Path) -> io::Result<File> {
    let file = private().create(true).truncate(true).open(path)?;
    make_private(&file)?;
    Ok(file)
}

fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Prints a secret. If stdout is a file, as in `> cluster.key`, it is first restricted to its owner.
fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    make_private(&out).context("cannot protect the output")?;
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

fn make_private(file: &impl AsFd) -> io::Result<()> {
    if FileType::from_raw_mode(fstat(file)?.st_mode) == FileType::RegularFile {
        fchmod(file, Mode::RUSR | Mode::WUSR)?;
    }
    Ok(())
}
