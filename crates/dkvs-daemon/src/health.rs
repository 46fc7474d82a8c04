//! `dkvs-server health`: asks the server on this machine whether it accepts requests, as a container's health check.
//!
//! It reads the server's own settings, and calls the port that the server listens on. So it needs no front end, no
//! credential, and no name that resolves. Like `/ready`, it ignores the other servers.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dkvs_auth::{Keys, Role};
use dkvs_core::ring::RingId;
use dkvs_net::{CallOptions, Endpoint, EndpointConfig, Port};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::health::HealthState;
use dkvs_proto::message::{Answer, Request};
use tokio::time::Instant;

use crate::args::{BASE_PORT_DEFAULT, HealthCheck};
use crate::config::Config;
use crate::front_ends::reachable;
use crate::settings::server_keys;
use crate::{environment, listen};

/// The file with which the packages start the service.
const PACKAGED_CONFIG: &str = "/etc/dkvs/dkvs.toml";

/// The timeout of the check. It is shorter than that of the container image's health check, so that the reason for a
/// failure gets into its log.
const TIME_MAX: Duration = Duration::from_secs(3);

pub(crate) fn run(plan: &HealthCheck) -> anyhow::Result<()> {
    let packaged = Path::new(PACKAGED_CONFIG);
    match plan.config.clone().or_else(environment::config_file) {
        None if packaged.exists() => match settings(plan, Some(packaged)) {
            Ok((config, keys)) => ask(plan, config, &keys),
            // If the packaged settings cannot be read, the user may mean a server of their own, so the check tries
            // without that file.
            Err(unread) => {
                settings(plan, None).and_then(|(config, keys)| ask(plan, config, &keys)).map_err(|_| unread)
            }
        },
        file => settings(plan, file.as_deref()).and_then(|(config, keys)| ask(plan, config, &keys)),
    }
}

fn settings(plan: &HealthCheck, file: Option<&Path>) -> anyhow::Result<(Config, Keys)> {
    let mut config = environment::load_config(file)?;
    config.cluster_key = plan.cluster_key.clone().or(config.cluster_key);
    let keys = server_keys(&config)?;
    Ok((config, keys))
}

fn ask(plan: &HealthCheck, config: Config, keys: &Keys) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let state = runtime.context("cannot start the runtime")?.block_on(async {
        let address = match plan.address.clone().or(config.listen).or(config.advertise) {
            Some(address) => reachable(listen::address(&address).await?),
            None => (Ipv4Addr::LOCALHOST, BASE_PORT_DEFAULT).into(),
        };
        // The parentheses make this an invalid client name, so the list of revoked clients cannot contain it.
        check(address, keys.of_client_beside(Role::Admin, "(health)")).await
    })?;
    Ok(writeln!(io::stdout(), "{}", state.name())?)
}

/// Returns the server's state. Fails unless the server accepts requests.
async fn check(address: SocketAddr, keys: Keys) -> anyhow::Result<HealthState> {
    let config = EndpointConfig { keys, ..EndpointConfig::default() }.validated()?;
    let endpoint = Endpoint::start(Port::for_calls(&[address])?, config, rand::random());
    let deadline = Instant::now() + TIME_MAX;
    let ask = async |request| {
        let answer = endpoint.call(address, &Request::Admin(request), CallOptions::until(deadline)).await;
        answer.with_context(|| {
            format!(
                "{address} does not answer: it is not running yet, or has another key; \
                --config names its settings"
            )
        })
    };
    // The ring id 0 is a placeholder: a server answers a health request whatever ring it names.
    let Answer::Admin(AdminAnswer::Health(health)) = ask(AdminRequest::health(RingId::from_bits(0))).await?
    else {
        bail!("{address} does not tell its health");
    };
    ensure!(health.state.is_ready(), "{}", health.describe(address));
    // A server that still waits for its cluster is already in the state "filling" (receiving its data), which counts as
    // ready. So the check also requires that it reports a ring.
    let answer = ask(AdminRequest::Ring).await?;
    let has_ring = matches!(answer, Answer::Admin(AdminAnswer::Ring(..)));
    ensure!(has_ring, "{address} has not joined its cluster yet");
    Ok(health.state)
}
