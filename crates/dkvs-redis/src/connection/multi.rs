//! The commands between `MULTI` and `EXEC`.

use bytes::Bytes;

use crate::commands::spec::Spec;
use crate::keyspace::databases;

pub(crate) struct Queue {
    pub(crate) commands: Vec<Queued>,
    /// The bytes of the commands' arguments. They are charged to the budget for long requests, which is their only
    /// limit.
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

    pub(crate) fn may_write(&self) -> bool {
        self.commands.iter().any(|queued| queued.spec.may_write(&queued.arguments))
    }

    pub(crate) fn push(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) {
        self.len += arguments.iter().map(|argument| argument.len() + size_of::<Bytes>()).sum::<usize>();
        if spec.name == "select" {
            self.db = databases::parse(&arguments[1]).unwrap_or(self.db);
        }
        self.commands.push(Queued { spec, db: self.db, arguments });
    }
}
