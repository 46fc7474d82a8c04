//! Real servers are killed at any moment, and must keep all their promises to real clients.
//!
//! Three real servers work for writers. At a random moment some or all servers are killed (SIGKILL), also
//! during their start. Then all start again, and the writers finish. The test reads every key that was
//! written since the last check, from all owners and from one alone:
//!
//! - an acknowledged value is there, unchanged;
//! - a deleted value is gone;
//! - a failed write has left nothing, and no value appears that no client has written;
//! - a write of unknown outcome may be there or not. Once a read has seen it, it stays.
//!
//! At the end it reads all keys of the run once more.
//!
//! It leaves out power cuts. The kernel still writes the data of killed processes, so neither `fsync` nor
//! `interval` may lose anything here. The simulator tests the losses of `interval` in a power cut. A seed
//! repeats the servers and moments of the kills, but not the work of the servers.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `DKVS_CRASH_CYCLES` | number of kills and checks; 0 skips the tests | 30 (`fsync`), 10 (`interval`) |
//! | `DKVS_CRASH_SEED` | chooses the servers to kill, and the moments | a new one every time |
//! | `DKVS_CRASH_SERVER` | a `dkvs-server` to use | the one of this build |

mod expectation;

mod load;

mod run;

use self::run::Plan;

#[test]
fn fsync_what_was_acknowledged_survives_kills_at_any_moment() {
    run::run(&Plan { name: "fsync", settings: "durability = \"fsync\"", cycles: 30, always_all: false });
}

/// The flush interval is longer than the test. So no data is surely on the disk before a kill.
#[test]
fn interval_what_was_acknowledged_survives_kills_of_all_servers() {
    let settings = "durability = \"interval\"\nflush_interval_ms = 600000";
    run::run(&Plan { name: "interval", settings, cycles: 10, always_all: true });
}
