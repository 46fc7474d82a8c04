//! Garage: three nodes with three copies in LMDB. Like DKVS, it reads and writes two of them.
//!
//! Only its reads are measured, so it keeps its default and does not sync. With syncs the fill would time out.

mod k2v;

use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use self::k2v::{BUCKET, K2v, KEY_ID, REGION, hex};
use crate::load::{Client, Load, Sample};
use crate::process::{Process, data_directory, free_ports, output, retry};
use crate::rounds::System;
use crate::{SERVERS, ranges};

pub(crate) const PROGRAM: &str = "garage";

pub(crate) struct Garage {
    servers: Vec<Process>,
    /// The K2V port of the first node.
    front_end: SocketAddrV4,
    /// Of the nodes, and of the access key.
    secret: String,
    _directory: TempDir,
}

/// The configuration file of a node.
struct Node(PathBuf);

impl Garage {
    /// Starts the nodes, and writes the items that `client` will ask for.
    pub(crate) fn start(client: Client) -> Result<Self> {
        let directory = data_directory()?;
        let secret = hex(&rand::random::<[u8; 32]>());
        let mut addresses = free_ports(2 * SERVERS)?;
        let front_ends = addresses.split_off(SERVERS);
        let mut nodes = Vec::new();
        let mut servers = Vec::new();
        for (&rpc, &k2v) in addresses.iter().zip(&front_ends) {
            let node = Node::configure(directory.path(), rpc, k2v, &secret)?;
            servers.push(Process::start(node.command().arg("server"))?);
            nodes.push(node);
        }
        form_cluster(&nodes)?;
        retry(|| nodes[0].run(&format!("bucket create {BUCKET}")))?;
        nodes[0].run(&format!("key import --yes {KEY_ID} {secret}"))?;
        nodes[0].run(&format!("bucket allow --read --write {BUCKET} --key {KEY_ID}"))?;
        ranges::fill(client, || K2v::open(front_ends[0], &secret))?;
        Ok(Self { servers, front_end: front_ends[0], secret, _directory: directory })
    }
}

impl System for Garage {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        let Client::HttpRange { len } = load.client else { bail!("Garage takes only ranges over HTTP") };
        ranges::run(K2v::open(self.front_end, &self.secret), len, time)
    }
}

/// Returns when all nodes know the layout.
fn form_cluster(nodes: &[Node]) -> Result<()> {
    let first = &nodes[0];
    for (index, node) in nodes.iter().enumerate() {
        retry(|| node.run("status"))?;
        let name = node.run("node id --quiet")?;
        for earlier in &nodes[..index] {
            earlier.run(&format!("node connect {name}"))?;
        }
        let (id, _address) = name.split_once('@').context("a node of Garage has no address")?;
        retry(|| first.run(&format!("layout assign --zone {index} --capacity 1G {id}")))?;
    }
    first.run("layout apply --version 1")?;
    for node in nodes {
        retry(|| {
            ensure!(node.run("layout show")?.contains("layout version: 1"), "a node of Garage has no layout");
            Ok(())
        })?;
    }
    Ok(())
}

impl Node {
    fn configure(directory: &Path, rpc: SocketAddrV4, k2v: SocketAddrV4, secret: &str) -> Result<Self> {
        let files = directory.join(rpc.port().to_string());
        let settings = format!(
            r#"
            metadata_dir = "{files}/metadata"
            data_dir = "{files}/data"
            db_engine = "lmdb"
            replication_factor = {SERVERS}
            rpc_bind_addr = "{rpc}"
            rpc_public_addr = "{rpc}"
            rpc_secret = "{secret}"
            s3_api.s3_region = "{REGION}"
            k2v_api.api_bind_addr = "{k2v}"
            "#,
            files = files.display()
        );
        let path = files.with_extension("toml");
        std::fs::write(&path, settings)?;
        Ok(Self(path))
    }

    fn command(&self) -> Command {
        let mut command = Command::new(PROGRAM);
        // By default it logs every request.
        command.arg("--config").arg(&self.0).env("RUST_LOG", "off");
        command
    }

    /// Runs a command of its command line, and returns the output.
    fn run(&self, words: &str) -> Result<String> {
        let output = output(self.command().args(words.split_whitespace()), Duration::ZERO)?;
        ensure!(output.status.success(), "{PROGRAM} {words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}
