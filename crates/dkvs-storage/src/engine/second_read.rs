//! Distinguishes corruption from a transient read fault.
//!
//! While the connection to a disk is failing, reads return errors or wrong bytes, although the disk has all data.
//! Callers repair what is corrupt, so one bad read must not count as corruption:
//!
//! ```text
//!   a bad read ──> read a table's footer ──bad──> an I/O error: the disk does not work now
//!                          └──good──> read again ──bad──> corruption
//! ```
//! Both later reads bypass the page cache, which may hold wrong bytes, or right ones that the disk cannot deliver.

use std::io;

use super::Engine;
use crate::StoreError;

/// The most tables whose footers are tried. One good footer shows that the disk works.
const FOOTERS_MAX: usize = 3;

impl Engine {
    /// Runs `read`, and reports corruption only if that is confirmed.
    pub(crate) fn read_with_retry<A>(
        &self,
        read: impl Fn() -> Result<A, StoreError>,
    ) -> Result<A, StoreError> {
        match read() {
            Err(StoreError::Corrupt { .. }) if self.does_disk_work() => read(),
            Err(StoreError::Corrupt { path, detail, .. }) => {
                let reason = format!("{detail}, and reads of other data fail too");
                Err(StoreError::io("read", path, io::Error::other(reason)))
            }
            done => done,
        }
    }

    fn does_disk_work(&self) -> bool {
        let tables = self.trees.iter().flat_map(|tree| tree.version().tables.clone());
        tables.take(FOOTERS_MAX).any(|table| table.is_footer_readable())
    }
}
