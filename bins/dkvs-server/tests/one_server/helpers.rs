//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::fs;
use std::path::Path;

use crate::helpers::server::{Process, free_port, start};

pub(crate) fn arguments(arguments: &[&str]) -> Vec<String> {
    arguments.iter().map(ToString::to_string).collect()
}

/// Starts the two servers of a ring, both with these extra arguments.
pub(crate) fn two_up(directory: &Path, more: &[&str]) -> ([Process; 2], [u16; 2]) {
    // Another process may take a free port before the server binds it. Then start again with new ports.
    loop {
        let ports = [free_port(), free_port()];
        let list = format!("127.0.0.1 {} 2\n127.0.0.1 {} 3\n", ports[0], ports[1]);
        fs::write(directory.join("servers.txt"), list).unwrap();
        let start = |port: u16| start(directory, &[&["127.0.0.1", &port.to_string()], more].concat());
        match (start(ports[0]), start(ports[1])) {
            (Ok(first), Ok(second)) => return ([first, second], ports),
            (Err(ended), _) | (_, Err(ended)) => assert!(ended.stderr.contains("is in use"), "{ended:?}"),
        }
    }
}
