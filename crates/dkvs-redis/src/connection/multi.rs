//! The commands between `MULTI` and `EXEC`.

use bytes::Bytes;
use dkvs_resp::{ProtocolError, REQUEST_LEN_MAX};

use crate::commands::spec::Spec;
use crate::keyspace::databases;

pub(crate) struct Queue {
    pub(crate) commands: Vec<Queued>,
    /// Bytes of their arguments.
    pub(crate) len: usize,
    /// The database of the next command, which a queued `SELECT` changes.
    pub(crate) db: u8,
    /// Set once a command is rejected, which makes `EXEC` abort.
    pub(crate) is_broken: bool,
}

pub(crate) struct Queued {
    pub(crate) spec: &'static Spec,
    pub(crate) db: u8,
    pub(crate) arguments: Vec<Bytes>,
}

impl Queue {
    pub(crate) fn new(db: u8) -> Self {
        Self { commands: Vec::new(), len: 0, db, is_broken: false }
    }

    /// Adds a command, unless the transaction would exceed the size limit of a request.
    pub(crate) fn push(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) -> Result<(), ProtocolError> {
        self.len += arguments.iter().map(|argument| argument.len() + size_of::<Bytes>()).sum::<usize>();
        if self.len > REQUEST_LEN_MAX {
            return Err(ProtocolError::TooBig("transaction"));
        }
        if spec.name == "select" {
            self.db = databases::parse(&arguments[1]).unwrap_or(self.db);
        }
        self.commands.push(Queued { spec, db: self.db, arguments });
        Ok(())
    }
}
