//! Starts the servers of one machine, and lets them join their cluster together.
//!
//! ```text
//!   servers_per_machine = 1     data_dir/                    the server's own directory
//!   servers_per_machine = 2     data_dir/kv1-1234/
//!                               data_dir/kv1-1235/
//! ```

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use dkvs::machines;
use dkvs_core::ring::servers::ServerName;

use crate::args::SinglePlan;
use crate::banner::Banner;
use crate::running::{Running, directory_name};
use crate::settings::Settings;
use crate::signals::Signals;
use crate::{join, listen, single};

/// Every data directory has this file.
const OWNER_FILE: &str = "OWNER";

/// Adds each server to `servers` as soon as it runs.
pub(crate) async fn start(
    plan: SinglePlan,
    settings: &Settings,
    signals: &mut Signals,
    servers: &mut Vec<Running>,
) -> anyhow::Result<Banner> {
    let first = plan.name.clone().map_or_else(|| single::configured_name(&settings.config), Ok)?;
    let names = machines::names(&first, settings.config.servers_per_machine)?;
    let mut banners = Vec::new();
    let mut seeds = None;
    for (number, name) in (0..).zip(&names) {
        let settings = settings_of(settings, name, number).await?;
        let one = single::start(name.clone(), &names, &plan, &settings, signals).await?;
        servers.push(one.server);
        banners.push(one.banner);
        seeds = seeds.or(one.seeds);
    }
    let mut banner = banners.remove(0);
    banner.servers.extend(banners.into_iter().flat_map(|other| other.servers));
    if let Some(cluster) = seeds {
        let view = tokio::select! {
            view = join::join_when_ready(&cluster, &names, settings) => view?,
            // A stop signal ends the wait, because other servers of this machine may already be members, and must stop
            // without waiting for the cluster.
            () = signals.stop().cancelled() => return Ok(banner),
        };
        signals.begin_serving()?;
        banner.quorum = settings.quorum_in(&view)?;
        for server in &*servers {
            // A failure is harmless: if the server already holds records, a member has given it the view.
            if let Err(error) = server.join(view.clone()).await {
                tracing::debug!(%error, "the server hears of its cluster from a member");
            }
        }
        banner.what = format!("server {first}, which has joined the cluster of {cluster}");
        banner.note = Some("it gets its keys now: see `dkvs-client cluster status`".into());
    }
    if names.len() > 1 {
        banner.what += &format!(", and {} more on this machine", names.len() - 1);
    }
    Ok(banner)
}

/// The settings of one of the machine's servers. `number` counts from 0.
async fn settings_of(machine: &Settings, name: &ServerName, number: u16) -> anyhow::Result<Settings> {
    let mut settings = machine.clone();
    let config = &mut settings.config;
    let count = config.servers_per_machine;
    if let Some(root) = &mut config.data_dir {
        let own = root.join(directory_name(name));
        let shown = root.display();
        ensure!(
            count == 1 || !root.join(OWNER_FILE).exists(),
            "{shown} is the data directory of one server, and servers_per_machine is {count}: set it to 1, or move \
             all that is in the directory into {}",
            own.display()
        );
        // A machine that was reduced to one server keeps that server's subdirectory.
        if count > 1 || own.join(OWNER_FILE).exists() && !root.join(OWNER_FILE).exists() {
            *root = own;
        }
    }
    if number > 0
        && let Some(first) = &mut config.listen
    {
        let address = listen::address(first).await?;
        let port = address.port().checked_add(number);
        let port =
            port.with_context(|| format!("listen is {first:?}, so {count} servers need ports above 65535"))?;
        *first = SocketAddr::new(address.ip(), port).to_string();
    }
    Ok(settings)
}
