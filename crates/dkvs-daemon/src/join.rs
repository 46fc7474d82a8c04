//! Adds new servers to a cluster that runs already, as `dkvs-client cluster add` does.

use std::collections::BTreeSet;

use anyhow::Context;
use dkvs::cluster::{self, Layout, View};
use dkvs::{Client, ClientConfig, EndpointConfig, ServerName};

use crate::settings::Settings;

/// Other servers may join at the same time. Then only one of the commands fits the present servers, and the others have
/// to be given again.
const TRIES: u32 = 16;

/// Adds the servers that are not in the cluster yet. Returns how many that were, and the view that they are in. `known`
/// names servers of the cluster. Without `nodes`, a new server gets as many as most others have.
///
/// # Errors
/// When the cluster does not answer, or refuses.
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
        // A small cluster has fewer copies only because it is small.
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
