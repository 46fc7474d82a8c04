//! The bytes of messages: they are as specified, they read back, and no other bytes do harm.

mod common;
mod parts;
mod register_messages;

mod datagrams;
mod golden;
mod hostile;
mod laws;
