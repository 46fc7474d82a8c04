//! The metrics of a front end's read caches. Each thread of a front end has its own cache.

use std::sync::{Arc, Weak};

use dkvs_metrics::{Metric, Value, to_f64};
use parking_lot::Mutex;

use crate::driver::Driver;
use crate::read::cache::ReadCache;

/// Sums the metrics of several clients' caches. It holds only weak references to them.
#[derive(Debug, Default)]
pub struct ReadCacheMetrics(Mutex<Vec<Weak<Mutex<ReadCache>>>>);

impl ReadCacheMetrics {
    /// Includes this client's cache in the sums.
    pub fn add(&self, driver: &Driver) {
        self.0.lock().extend(driver.read_cache().map(Arc::downgrade));
    }

    /// How many reads the caches have answered.
    pub fn hits(&self) -> u64 {
        self.sum(ReadCache::hits)
    }

    /// The metrics, labelled with the name of the front end.
    pub fn metrics(&self, front_end: &'static str) -> [Metric; 2] {
        let hits = Value::Counter(to_f64(self.hits()));
        let bytes = Value::Gauge(to_f64(self.sum(|cache| cache.level().now)));
        [
            Metric::new("read_cache_hits", "Reads that a front end has answered from its cache.", hits),
            Metric::new("read_cache_bytes", "Memory of a front end's read cache.", bytes),
        ]
        .map(|metric| metric.label("door", front_end))
    }

    fn sum(&self, count: fn(&ReadCache) -> u64) -> u64 {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|cache| count(&cache.lock())).sum()
    }
}
