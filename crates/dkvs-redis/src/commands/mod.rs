//! The commands. [`table`] lists them, and [`handlers`] says what they do.

pub(crate) mod execute;
pub(crate) mod handlers;
pub(crate) mod lookup;
mod manual;
pub(crate) mod plan;
pub(crate) mod spec;
pub(crate) mod table;
pub(crate) mod tasks;
