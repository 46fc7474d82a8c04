//! Adds new servers to a running cluster, as `dkvs-client cluster add` does.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail};
use dkvs::cluster::{self, Layout, View, Zone};
use dkvs::{Client, ClientConfig, EndpointConfig, ServerName, machines};
use tokio::time::{Instant, sleep};

use crate::settings::Settings;

/// How often a join is tried. Concurrent joins race to decide the next view: one membership change wins, and the others
/// retry.
const TRIES: u32 = 16;

/// The pause before a server asks again for a cluster that is not ready.
const PAUSE: Duration = Duration::from_secs(1);

/// Reads a list of seed servers.
pub(crate) fn seeds(known: &str) -> anyhow::Result<Vec<ServerName>> {
    let seeds: Result<_, _> = known.split(',').map(|name| name.trim().parse()).collect();
    seeds.with_context(|| format!("cannot join the cluster of {known}"))
}

/// Adds a machine's servers, and retries for `join_wait_ms`. When all servers start at once, the cluster may not have
/// formed yet, and names may not resolve.
pub(crate) async fn join_when_ready(
    known: &str,
    names: &[ServerName],
    settings: &Settings,
) -> anyhow::Result<View> {
    let deadline = Instant::now() + Duration::from_millis(settings.config.join_wait_ms);
    loop {
        match join(known, names.iter(), None, settings).await {
            Ok((_, view)) => return Ok(view),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(error) => tracing::warn!(error = format_args!("{error:#}"), "waiting for the cluster"),
        }
        sleep(PAUSE).await;
    }
}

/// Adds the servers that are not members yet, and returns their number and the resulting view. `known` lists seed
/// servers. Without `nodes`, a new server gets the most common number of virtual nodes.
///
/// # Errors
/// The cluster does not answer, or refuses the membership change.
pub(crate) async fn join(
    known: &str,
    servers: impl Iterator<Item = &ServerName> + Clone,
    nodes: Option<u32>,
    settings: &Settings,
) -> anyhow::Result<(usize, View)> {
    let endpoint = EndpointConfig { keys: settings.front_end_keys(), ..EndpointConfig::default() };
    let config = ClientConfig { endpoint, ..ClientConfig::default() };
    let refused = || format!("cannot join the cluster of {known}");
    let client = Client::connect_with(known, config).await.with_context(refused)?;
    let mut tries = TRIES;
    loop {
        let view = client.cluster().await?.view;
        let present = view.goal().clone();
        let new: Vec<&ServerName> = servers.clone().filter(|name| !present.has(name)).collect();
        if new.is_empty() {
            return Ok((0, view));
        }
        let mut goal = present.clone();
        let zone = settings.zone.as_ref();
        check_datacenter(&present, zone).with_context(refused)?;
        for name in &new {
            goal = if settings.config.servers_per_machine > 1 {
                machines::add(&goal, &[(*name).clone()], nodes, zone)?
            } else {
                cluster::add(&goal, (*name).clone(), nodes, zone.cloned())?
            };
        }
        tries -= 1;
        let Err(error) = client.change(view.epoch, Some(goal), &BTreeSet::new()).await else {
            return Ok((new.len(), client.cluster().await?.view));
        };
        let is_outdated = client.cluster().await.is_ok_and(|now| now.view.epoch > view.epoch);
        if tries == 0 || !is_outdated {
            return Err(error).with_context(refused);
        }
    }
}

/// A server can join only a datacenter that exists.
fn check_datacenter(layout: &Layout, zone: Option<&Zone>) -> anyhow::Result<()> {
    match (zone.and_then(Zone::datacenter), layout.datacenters().first()) {
        (Some(name), _) => drop(layout.servers.check_datacenter(name)?),
        (None, Some(first)) => bail!(
            "it has datacenters: name this server's with the setting zone, as in --zone {}/",
            first.name
        ),
        (None, None) => {}
    }
    Ok(())
}
