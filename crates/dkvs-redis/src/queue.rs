//! The commands between `MULTI` and `EXEC`.

use bytes::Bytes;

use crate::protocol::{ProtocolError, REQUEST_LEN_MAX};
use crate::spec::Spec;

#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) commands: Vec<(&'static Spec, Vec<Bytes>)>,
    /// Bytes of their arguments.
    pub(crate) len: usize,
    /// Set once a command is rejected, which makes `EXEC` abort.
    pub(crate) is_broken: bool,
}

impl Queue {
    /// Adds a command, unless the transaction would exceed the size limit of a request.
    pub(crate) fn push(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) -> Result<(), ProtocolError> {
        self.len += arguments.iter().map(|argument| argument.len() + size_of::<Bytes>()).sum::<usize>();
        if self.len > REQUEST_LEN_MAX {
            return Err(ProtocolError::TooBig("transaction"));
        }
        self.commands.push((spec, arguments));
        Ok(())
    }
}
