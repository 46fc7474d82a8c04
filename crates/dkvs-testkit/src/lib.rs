//! A DKVS cluster inside a test: real servers on loopback, each on a thread of this process, with its data in memory.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), dkvs::Error> {
//! let mut cluster = dkvs_testkit::Cluster::start(3).await;
//! let client = cluster.connect().await;
//!
//! client.put("color", "green").await?;
//! cluster.kill(cluster.servers()[0]);
//! assert_eq!(client.get("color").await?.latest().unwrap(), "green");
//! # Ok(())
//! # }
//! ```
//! The servers stop when the [`Cluster`] is dropped. The cluster can also restart them, fail their disks and skew their
//! clocks, and a [`Plan`] adds packet loss. This crate's functions panic where a test cannot continue. `RUST_LOG=debug`
//! shows the servers' log.

#[doc(hidden)]
pub mod background;
mod cluster;
mod disk;
pub mod faults;
#[doc(hidden)]
pub mod many;
#[doc(hidden)]
pub mod network;
mod plan;
#[doc(hidden)]
pub mod simulated;

use std::collections::BTreeSet;
use std::net::{TcpListener, UdpSocket};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

pub use self::cluster::{Cluster, WALL_MS};
pub use self::disk::TestDisk;
pub use self::plan::{Plan, name};

/// A timeout that is long enough for every operation on a busy machine. If it expires, something is stuck.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The silence after which a test's client asks another server: longer than any pause of a busy machine, and
/// short enough to skip killed servers.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The shortest interval at which a condition is polled.
const POLL: Duration = Duration::from_millis(2);

/// The longest interval at which a condition is polled.
const POLL_MAX: Duration = Duration::from_millis(50);

/// Repeats `attempt` until it returns something. Fails after four times [`PATIENCE`]: beside the other tests on two
/// cores, work of a few seconds can take more than half a minute.
pub async fn eventually<A, F: Future<Output = Option<A>>>(what: &str, attempt: impl Fn() -> F) -> A {
    eventually_within(4 * PATIENCE, what, attempt).await
}

/// Like [`eventually`], with another deadline.
pub async fn eventually_within<A, F: Future<Output = Option<A>>>(
    wait_max: Duration,
    what: &str,
    attempt: impl Fn() -> F,
) -> A {
    let start = Instant::now();
    loop {
        if let Some(result) = attempt().await {
            return result;
        }
        assert!(start.elapsed() < wait_max, "waited {wait_max:?} in vain for {what}");
        // A poll may read whole stores, so a long wait polls less often.
        tokio::time::sleep((start.elapsed() / 50).clamp(POLL, POLL_MAX)).await;
    }
}

/// Returns ports that are free in UDP and TCP, below the kernel's ephemeral range. No other test of this process gets
/// the same ports, so none takes a port while its server is down.
#[must_use]
pub fn free_ports(count: usize) -> Vec<u16> {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    let is_free = |&port: &u16| {
        given.insert(port)
            && UdpSocket::bind(("127.0.0.1", port)).is_ok()
            && TcpListener::bind(("127.0.0.1", port)).is_ok()
    };
    std::iter::repeat_with(|| rand::rng().random_range(10_000..30_000)).filter(is_free).take(count).collect()
}
