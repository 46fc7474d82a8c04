//! Signals that arrive when a server answers already, but has not printed its banner.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dkvs::Client;

use crate::helpers::server::{Process, command, free_port};

const START_TIME_MAX: Duration = Duration::from_secs(120);

/// Appends a free port to the arguments, and returns at the server's first answer.
async fn answering(directory: &Path, arguments: &str) -> Process {
    let deadline = Instant::now() + START_TIME_MAX;
    loop {
        let port = free_port();
        let mut server = Process::spawn(command(directory, arguments).arg(port.to_string()), Stdio::piped());
        while server.status().is_none() {
            if Client::connect(&format!("127.0.0.1:{port}")).await.is_ok() {
                return server;
            }
            assert!(Instant::now() < deadline, "the server does not answer");
        }
        let ended = server.wait();
        assert!(ended.stderr.contains("is in use"), "{ended:?}");
    }
}

/// A new server that is alone answers well before its banner, because it waits for a cluster that may know it.
#[tokio::test]
async fn a_server_that_answers_stops_cleanly() {
    for (arguments, signals) in [("--servers 1 --base-port", &["TERM"][..]), ("127.0.0.1", &["HUP", "INT"])] {
        let directory = tempfile::tempdir().unwrap();
        let server = answering(directory.path(), arguments).await;
        signals.iter().for_each(|signal| server.signal(signal));
        let ended = server.wait();
        assert!(ended.status == Some(0) && ended.stdout.contains("Stopped cleanly"), "{ended:?}");
    }
}
