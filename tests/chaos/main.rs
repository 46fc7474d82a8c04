//! Real servers and clients on a real network, while a test breaks network and servers.
//!
//! ```text
//!   test process ── unshare: own network, mounts, processes ──> test process, inside
//!                                                                 │ clients 10.77.0.101..
//!                                                              bridge
//!                                       ┌──────────┬──────────┬──┴───────┬──────────┐
//!                                  10.77.0.1  10.77.0.2  10.77.0.3  10.77.0.4  10.77.0.5
//!                                    server     server     server     server     server
//! ```
//! Each server has a network namespace and a process of its own. While the clients work, one thread breaks
//! the network: packet filters lose, repeat or stop datagrams, in one direction or both, and links become
//! slow. Another thread breaks servers: with SIGKILL, SIGSTOP, SIGTERM, or a full disk. Then the test ends
//! all faults, reads every key through every server, and checks the answers that the clients got, for quorum keys
//! ([`verdict`]) and for [`registers`].
//!
//! All namespaces, mounts and processes of a run end with one process. So the test leaves nothing behind, and
//! cannot harm the rest of the machine. On systems that allow user namespaces, it runs without root.
//!
//! It leaves out power cuts (the kernel still writes the data of killed processes), corrupt datagrams (the
//! kernel drops them), and jumping clocks. Datagrams change their order only on slow links. The simulator
//! covers all of these. A seed repeats the planned faults, but not the whole run.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `DKVS_CHAOS_SECONDS` | approximate length of the run; 0 skips it | 20 |
//! | `DKVS_CHAOS_SEED` | chooses the faults and their order | a new one every time |
//! | `DKVS_CHAOS_KEEP` | if set, logs and history stay until the next run | they stay after a failure |
//! | `DKVS_CHAOS_SERVER` | a `dkvs-server` to use | the one of this build |

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod plan;

mod network;

mod servers;

mod nemesis;

mod record;

mod workload;

mod verdict;

mod registers;

mod run;

mod cached_load;

mod cached_reads;

use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::skip;

use self::plan::{Ended, Plan};

const SANDBOX: Sandbox = Sandbox {
    test: "real_servers_keep_their_promises_under_chaos",
    has_network: true,
    tools: &[
        ("unshare", "util-linux"),
        ("nsenter", "util-linux"),
        ("mount", "mount"),
        ("kill", "procps"),
        ("ip", "iproute2"),
        ("tc", "iproute2"),
        ("nft", "nftables"),
    ],
};

#[test]
fn real_servers_keep_their_promises_under_chaos() {
    if let Some(directory) = Sandbox::inside() {
        return run::inside(&Plan::new(|_| directory).expect("the outer run has a plan"));
    }
    match Plan::run(&SANDBOX) {
        Ended::Passed => {}
        Ended::Skipped(reason) => skip(reason),
        Ended::Failed(reason) => panic!("{reason}"),
    }
}
