//! `MONITOR`: shows connections the commands that this front end gets.
//!
//! The lines wait in a monitor's queue of [notices](crate::invalidations), so one that does not read is disconnected.

use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use dkvs_metrics::Budget;
use dkvs_metrics::memory::{self, Share};
use dkvs_transaction::machine::time;

use crate::clients::Client;
use crate::commands::spec::Spec;
use crate::invalidations::Notice;
use crate::lock;
use crate::slow_log::words::redacted;

/// A line is cut after about this many bytes of arguments.
const SHOWN_LEN_MAX: usize = 64 << 10;

pub(crate) struct Monitors {
    all: Mutex<Vec<Weak<Client>>>,
    /// Lets commands skip the lock while nobody monitors.
    has_any: AtomicBool,
    undelivered: Budget,
}

impl Monitors {
    pub(crate) fn new() -> Arc<Self> {
        let undelivered = Budget::new(memory::share(Share::Messages));
        Arc::new(Self { all: Mutex::default(), has_any: AtomicBool::new(false), undelivered })
    }

    pub(crate) fn add(&self, client: &Arc<Client>) {
        let mut all = lock(&self.all);
        all.retain(|other| other.upgrade().is_some_and(|other| other.id != client.id));
        all.push(Arc::downgrade(client));
        client.about().is_monitor = true;
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Shows a command that `sender` may run. As in Redis, administrative ones are left out.
    pub(crate) fn show(&self, sender: &Client, db: u8, spec: &Spec, words: &[Bytes]) {
        if !self.has_any.load(Ordering::Relaxed) || spec.flags.names.contains(&"admin") {
            return;
        }
        let line = line(sender, db, spec, words);
        let mut all = lock(&self.all);
        all.retain(|monitor| {
            let Some(monitor) = monitor.upgrade().filter(|monitor| monitor.about().is_monitor) else { return false };
            let is_queued = monitor.invalidations.push(Notice::Command(line.clone()), 0, &self.undelivered).is_ok();
            if !is_queued {
                tracing::warn!(client = %monitor.address, "a Redis monitor does not keep up, so its connection is closed");
                monitor.closed.cancel();
            }
            is_queued
        });
        self.has_any.store(!all.is_empty(), Ordering::Relaxed);
    }
}

fn line(sender: &Client, db: u8, spec: &Spec, words: &[Bytes]) -> String {
    let now = time::since_1970();
    let mut line = format!("{}.{:06} [{db} {}]", now.as_secs(), now.subsec_micros(), sender.address);
    let mut len_left = SHOWN_LEN_MAX;
    for word in redacted(spec.name, words) {
        let shown = &word[..word.len().min(len_left)];
        // Redis leaves a single quote as it is.
        let escaped = shown.escape_ascii().to_string().replace("\\'", "'");
        write!(line, " \"{escaped}\"").expect("a string takes any text");
        let Some(left) = len_left.checked_sub(word.len() + 1) else { return line + " \"...\"" };
        len_left = left;
    }
    line
}
