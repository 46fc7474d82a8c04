//! Adds new servers to a running cluster, as `dkvs-client cluster add` does.

use std::collections::BTreeSet;

use anyhow::Context;
use dkvs::cluster::{self, Layout, View};
use dkvs::{Client, ClientConfig, EndpointConfig, ServerName};

use crate::settings::Settings;

/// Concurrent joins race for the same epoch. One membership change wins, and the others retry.
const TRIES: u32 = 16;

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
        let new: Vec<&ServerName> =
            servers.clone().filter(|name| present.servers.position(name).is_none()).collect();
        if new.is_empty() {
            return Ok((0, view));
        }
        let mut goal = present.clone();
        for name in &new {
            goal = cluster::add(&goal, (*name).clone(), nodes, None)?;
        }
        // If N is the default for the cluster's size, it grows with the cluster.
        if present.copies == Layout::new(present.servers.clone()).copies {
            goal.copies = Layout::new(goal.servers.clone()).copies;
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
