//! Commands that inspect the ring and its servers.
//!
//! They succeed if at least one server answers. A server that is down appears in the output as such, and the
//! reason goes to stderr. Only `status` is stricter: it fails if any server is unhealthy, so that scripts can
//! rely on its exit status.

mod ring;

mod registers;

mod datacenters;

mod status;

mod bundles;

mod peer_remarks;
mod shared_hosts;

mod dump;

mod explain;

mod acceptors;

mod kinds;

mod largest;

mod top;

mod top_activity;

use std::time::Duration;

use dkvs_browse::Space;
use tokio::time::timeout;

use self::status::Waited;
use crate::args::{Common, InspectOp};
use crate::connect::{Cluster, require_admin, require_all_databases, require_space};
use crate::failure::Failure;
use crate::output::{Format, Output};

/// In a table with more servers than this, those that need attention come first.
const AT_A_GLANCE: usize = 8;

/// Longest wait for a newer list of servers.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn run(op: &InspectOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    if let InspectOp::Status { .. } | InspectOp::Top | InspectOp::Explain { .. } = op {
        require_admin(common)?;
    }
    if let InspectOp::Largest { db: None, .. } = op {
        require_all_databases(common, "'largest' without --db, as it works on all databases")?;
    }
    if let (InspectOp::Top, Format::Text | Format::Raw) = (op, out.format()) {
        let timeout = common.timeout.min(top::ANSWER_TIME);
        return top::run(&Cluster::open(&Common { timeout, ..common.clone() }).await?.client).await;
    }
    let waited = if let InspectOp::Status { wait: Some(time) } = op {
        timeout(*time, status::await_health(common)).await.map_or(Waited::InVain, |()| Waited::UntilHealthy)
    } else {
        Waited::No
    };
    let db = if let InspectOp::Explain { db, .. } | InspectOp::Largest { db, .. } = op { *db } else { None };
    let (cluster, space) = Cluster::open_for(common, db).await?;
    let is_about_file = matches!(op, InspectOp::Ring { .. }) && common.servers.is_some();
    if !is_about_file {
        // The list of servers may be old. If no server answers, it is the best there is.
        let _is_latest = timeout(REFRESH_TIME_MAX, cluster.client.refresh()).await;
    }
    match op {
        InspectOp::DumpRing => {
            require_space(common, Space::Keys)?;
            dump::run(&cluster.client, out).await
        }
        InspectOp::Ring { key: None } => ring::nodes(&cluster.client.ring(), out),
        InspectOp::Ring { key: Some(key) } => ring::preference_list(&cluster, key, out),
        InspectOp::Status { .. } => status::run(&cluster.client, waited, out).await,
        InspectOp::Largest { limit, db: None } => largest::run(&cluster.client, *limit, out).await,
        InspectOp::Largest { limit, db: Some(db) } => {
            largest::bundle::run(&cluster.client, *db, space, *limit, out).await
        }
        InspectOp::Top => top_activity::write_json(&cluster.client, out).await,
        InspectOp::Explain { key, db } => match (db, space) {
            (Some(db), Space::Database(stored)) => {
                acceptors::run(&cluster.client, *db, stored, key, common, out).await
            }
            (None, _) | (_, Space::Keys | Space::Items) => explain::run(&cluster, key, common, out).await,
        },
    }
}

/// Removes the column with this heading from a table.
fn remove_column(table: &mut [Vec<String>], name: &str) {
    let Some(column) = table[0].iter().position(|heading| heading == name) else { return };
    for row in table.iter_mut().filter(|row| column < row.len()) {
        row.remove(column);
    }
}
