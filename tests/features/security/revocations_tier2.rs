//! A revocation holds, whatever is restored or set.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use dkvs_auth::Role;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::keys::{secrets, write_key};
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::security::credentials_helpers::reload;

/// A client's role and name.
type Caller = (Role, &'static str);

const ADMIN: Caller = (Role::Admin, "operator");

/// Servers with the one cluster key that all these tests share.
struct Site {
    fleet: Fleet,
    front_ends: Vec<SocketAddr>,
    directory: TempDir,
}

impl Site {
    /// Prepares the servers, and starts none.
    fn new(count: usize, settings: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), &secrets());
        let settings = format!("cluster_key = \"cluster.key\"\n{settings}");
        let fleet = Fleet::new(&binary("dkvs-server"), directory.path(), count, &settings);
        let front_ends = fleet.configure_redis();
        Self { fleet, front_ends, directory }
    }

    fn start(count: usize, settings: &str) -> Self {
        let mut site = Self::new(count, settings);
        site.fleet.start(&site.fleet.all());
        site.run(ADMIN, "status --wait 2m").unwrap();
        site
    }

    /// Runs the client. Returns its output, or its error.
    fn run(&self, (role, name): Caller, arguments: &str) -> Result<String, String> {
        let mut client = Command::new(binary("dkvs-client"));
        client.args(["--connect", &self.fleet.address(0).to_string(), "--timeout", "30s"]);
        client.env("DKVS_CREDENTIAL", &*secrets().credential(role, name).line());
        let ran = client.args(arguments.split(' ')).current_dir(self.directory.path()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if ran.status.success() { Ok(text(ran.stdout)) } else { Err(text(ran.stderr)) }
    }

    fn json(&self, caller: Caller, arguments: &str) -> Value {
        serde_json::from_str(&self.run(caller, &format!("{arguments} --json")).unwrap()).unwrap()
    }

    /// The number of front ends that refuse this client.
    async fn refusals(&self, name: &str) -> usize {
        let mut refusals = 0;
        for &front_end in &self.front_ends {
            let auth = format!("AUTH {}", &*secrets().credential(Role::Write, name).line());
            let reply = RawClient::connect(front_end).await.ask(&auth).await;
            refusals += usize::from(reply.starts_with("WRONGPASS"));
        }
        refusals
    }

    fn copy_backup_from(&self, directory: &Path) {
        fs::copy(directory.join("all.gz"), self.directory.path().join("all.gz")).unwrap();
    }
}

/// A directory with `all.gz`, which a reader has made of a cluster with the keys `a` and `b` that had revoked `shop`.
fn backup() -> TempDir {
    let site = Site::start(1, "revoked = [\"Shop\"]");
    site.run(ADMIN, "put a secret").unwrap();
    site.run(ADMIN, "put b secret").unwrap();
    site.run((Role::Read, "backup"), "backup all.gz").unwrap();
    site.directory
}

#[tokio::test]
async fn a_restore_into_a_new_cluster_revokes_the_names_of_the_backup_for_good() {
    let saved = backup();
    let mut site = Site::start(3, "");
    site.copy_backup_from(saved.path());
    assert_eq!(site.json(ADMIN, "verify all.gz")["revoked"], json!(["shop"]));
    for caller in [ADMIN, (Role::Read, "backup")] {
        assert_eq!(site.json(caller, "restore all.gz --dry-run")["new_revoked"], json!(["shop"]));
    }
    assert_eq!(site.refusals("shop").await, 0);

    site.run(ADMIN, "restore all.gz").unwrap();
    assert_eq!((site.refusals("shop").await, site.refusals("blog").await), (3, 0));
    site.fleet.kill(&site.fleet.all());
    site.fleet.start(&site.fleet.all());
    assert!(site.run(ADMIN, "status --wait 2m").unwrap().ends_with("\nrevoked: shop\n"));
}

#[tokio::test]
async fn no_key_of_a_backup_arrives_before_its_names_and_newer_names_stay() {
    let saved = backup();
    let site = Site::start(1, "revoked = [\"blog\"]");
    site.copy_backup_from(saved.path());
    let writer = (Role::Write, "app");
    for (caller, command, reason) in [
        (writer, "restore all.gz --yes", "must first revoke shop"),
        (writer, "restore all.gz --dry-run", "must first revoke shop"),
        ((Role::Admin, "SHOP"), "restore all.gz --yes", "its own credential"),
        (ADMIN, "restore all.gz --yes --key misspelt", "--key misspelt"),
        (ADMIN, "import all.gz", "has revoked shop"),
    ] {
        let error = site.run(caller, command).unwrap_err();
        assert!(error.contains(reason), "{command}: {error}");
    }
    assert_eq!((site.run(ADMIN, "keys").unwrap(), site.refusals("shop").await), (String::new(), 0));

    site.run(ADMIN, "restore all.gz --key a").unwrap();
    assert_eq!(site.refusals("shop").await, 1);
    site.run(writer, "restore all.gz --yes").unwrap();
    site.run(writer, "import all.gz").unwrap();
    assert_eq!(site.json(ADMIN, "status")["revoked"], json!(["blog", "shop"]));
}

#[tokio::test]
async fn a_restore_that_changes_no_key_still_revokes() {
    let saved = Site::start(1, "revoked = [\"shop\"]");
    saved.run(ADMIN, "backup all.gz").unwrap();
    let site = Site::start(1, "");
    site.copy_backup_from(saved.directory.path());
    site.run(ADMIN, "restore all.gz").unwrap();
    assert_eq!(site.refusals("shop").await, 1);
}

#[tokio::test]
async fn the_variable_hides_no_name_of_the_file_at_the_start_or_at_a_reload() {
    let mut site = Site::new(1, "revoked = [\"blog\"]");
    site.fleet.wrap(0, vec!["env".into(), "DKVS_REVOKED=intern".into()]);
    site.fleet.start(&[0]);
    assert_eq!((site.refusals("blog").await, site.refusals("intern").await), (1, 1));

    let file = site.directory.path().join("1.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("blog", "shop")).unwrap();
    reload(&site.fleet).await;
    assert_eq!((site.refusals("shop").await, site.refusals("app").await), (1, 0));
}

#[tokio::test]
async fn a_reload_revokes_in_spite_of_a_wrong_entry_and_a_wrong_key_file() {
    let site = Site::start(1, "");
    site.fleet.configure(0, "revoked = [\"no name\", \"shop\"]");
    fs::write(site.directory.path().join("cluster.key"), "1 x").unwrap();
    assert!(reload(&site.fleet).await.contains("entry 1 of revoked is wrong"));
    assert_eq!((site.refusals("shop").await, site.refusals("app").await), (1, 0));
}
