//! Caches the [`Forecast`] of each register: advice from its last transaction to the next, such as the probable value,
//! which saves a read. It affects only speed.
//!
//! The cache has two generations. When the young one is full, it replaces the old one.

use std::collections::HashMap;

use bytes::Bytes;
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::attempt::forecast::Forecast;

const GENERATION_BYTES_MAX: usize = 8 << 20;

/// The memory of an entry beside its key and its value.
const ENTRY_LEN: usize = 256;

#[derive(Default)]
pub(crate) struct Forecasts {
    young: HashMap<RegisterName, Forecast>,
    young_bytes: usize,
    old: HashMap<RegisterName, Forecast>,
}

impl Forecasts {
    pub(crate) fn take(&mut self, name: &RegisterName) -> Forecast {
        let young = self.young.remove(name).inspect(|forecast| self.young_bytes -= len(name, forecast));
        young.or_else(|| self.old.remove(name)).unwrap_or_default()
    }

    /// The key's last forecast must have been taken.
    pub(crate) fn put(&mut self, name: &RegisterName, forecast: Forecast) {
        if forecast.is_empty() {
            return;
        }
        if self.young_bytes + len(name, &forecast) > GENERATION_BYTES_MAX {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += len(name, &forecast);
        // Copy the key, because a slice would pin the whole request buffer.
        self.young.insert(RegisterName { db: name.db, key: Bytes::copy_from_slice(&name.key) }, forecast);
    }
}

fn len(name: &RegisterName, forecast: &Forecast) -> usize {
    ENTRY_LEN + name.key.len() + forecast.value_len()
}
