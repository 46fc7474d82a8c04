//! A file that a restore reads several times. A pipe is first copied to a temporary file.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::time::SystemTime;

use tokio::sync::oneshot;

use crate::error::Error;
use crate::format::Input;
use crate::verify::{Summary, out_of_order, verify};

/// The file to restore. It stays open, so a newer backup that replaces it under the same name does not affect the
/// restore.
pub(super) struct Archive {
    pub(super) name: String,
    file: File,
    pub(super) len: u64,
    modified: Option<SystemTime>,
}

impl Archive {
    pub(super) async fn open(input: Input) -> Result<Self, Error> {
        let name = input.name.clone();
        let file = match input {
            Input { file: Some(file), size: Some(_), .. } => file,
            Input { file: Some(file), .. } if file.metadata().is_ok_and(|metadata| metadata.is_dir()) => {
                return Err(Error::Usage(format!(
                    "{name} is a directory: name a file of 'dkvs-client backup'"
                )));
            }
            pipe => spool(pipe.into_reader()).await?,
        };
        let (len, modified) =
            stamp(&file).map_err(|error| Error::Usage(format!("cannot read {name}: {error}")))?;
        Ok(Self { name, file, len, modified })
    }

    /// Fails unless the file is whole, and in order.
    pub(super) async fn verify(&self) -> Result<Summary, Error> {
        let summary = verify(self.input()?).await?;
        match summary.out_of_order {
            Some(number) => Err(self.bad(&out_of_order(number))),
            None => Ok(summary),
        }
    }

    /// Returns a reader from the start of the file. All readers share one offset, so the previous one must have
    /// finished.
    pub(super) fn input(&self) -> Result<Input, Error> {
        let unreadable = |error: io::Error| self.bad(&error.to_string());
        if stamp(&self.file).map_err(unreadable)? != (self.len, self.modified) {
            return Err(self.bad("it has changed since it was verified"));
        }
        let mut file = self.file.try_clone().map_err(unreadable)?;
        file.rewind().map_err(unreadable)?;
        Ok(Input { name: self.name.clone(), size: Some(self.len), file: Some(file) })
    }

    pub(super) fn bad(&self, reason: &str) -> Error {
        Error::BadFile(format!("{}: {reason}", self.name))
    }
}

fn stamp(file: &File) -> io::Result<(u64, Option<SystemTime>)> {
    file.metadata().map(|metadata| (metadata.len(), metadata.modified().ok()))
}

/// Copies in a thread, because a pipe may block indefinitely.
async fn spool(mut pipe: impl Read + Send + 'static) -> Result<File, Error> {
    let (sender, copied) = oneshot::channel();
    std::thread::spawn(move || {
        sender.send(tempfile::tempfile().and_then(|mut file| io::copy(&mut pipe, &mut file).map(|_| file)))
    });
    copied.await.map_err(io::Error::other).flatten().map_err(Error::Spool)
}
