//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dkvs::{Client, ClientConfig, ServerList};
use dkvs_core::ring::servers::ServerEntry;
use dkvs_tests::processes::Process;
use dkvs_tests::{PATIENCE, SILENCE_MAX, free_ports, name};
use tempfile::TempDir;

/// Three servers of one ring, each a process with its own data directory.
pub(crate) struct Processes {
    pub(crate) directory: TempDir,
    pub(crate) ports: Vec<u16>,
    pub(crate) running: Vec<Process>,
}

impl Processes {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ports = free_ports(3);
        let lines: Vec<String> = ports.iter().map(|port| format!("127.0.0.1 {port} 16\n")).collect();
        std::fs::write(directory.path().join("servers.txt"), lines.concat()).unwrap();
        let mut processes = Self { directory, ports, running: Vec::new() };
        processes.start();
        processes
    }

    pub(crate) fn start(&mut self) {
        let server = |port: &u16| Process::server(self.directory.path(), &["127.0.0.1", &port.to_string()]);
        self.running = self.ports.iter().map(server).collect();
    }

    pub(crate) fn kill(&mut self) {
        self.running.drain(..).for_each(Process::kill);
    }

    pub(crate) fn clean_markers(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        find("CLEAN", self.directory.path(), &mut found);
        found
    }

    pub(crate) async fn client(&self) -> Client {
        let entry = |&port: &u16| ServerEntry::new(name("127.0.0.1", port), 16);
        let servers = ServerList::new(self.ports.iter().map(entry).collect()).unwrap();
        let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
        Client::with_servers(servers, config).await.unwrap()
    }
}

fn find(file: &str, directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.is_dir() {
            find(file, &entry, found);
        } else if entry.ends_with(file) {
            found.push(entry);
        }
    }
}

pub(crate) async fn check(client: &Client, acknowledged: &BTreeMap<String, Option<String>>) {
    for (key, value) in acknowledged {
        let got = client.get(key.clone()).await.unwrap();
        assert_eq!(got.value().unwrap(), value.clone().map(Bytes::from).as_ref(), "{key}");
    }
}
