//! The settings of a server, combined from defaults, file, environment and flags, and checked once.
//!
//! [`Settings::new`] checks all ranges. The quorums depend on the ring, so [`Settings::server`] checks them
//! when the ring is known. Both happen before any data is opened.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail, ensure};
use dkvs_auth::{Keys, REVOKED_NAMES_MAX, Role, Secrets, TooManyRevoked, client_name};
use dkvs_cluster::{ServerConfig, SiblingLimits, WallClock};
use dkvs_core::eviction::Eviction;
use dkvs_core::limits::{RECORD_LEN_MAX, SIBLINGS_LEN_MAX};
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerIndex, ServerName, ServersFault, Zone};
use dkvs_metrics::memory::Memory;
use dkvs_net::{Addresses, EndpointConfig};
use dkvs_storage::DiskConfig;
use dkvs_tls::Tls;

use crate::config::{Config, check_path, millis};
use crate::descriptors::ConnectionLimits;
use crate::listen;
use crate::memory::MemoryShares;

/// Upper bound on counts. A larger value is surely a typo.
const COUNT_MAX: usize = 1 << 24;
pub(crate) const SERVERS_PER_MACHINE_MAX: u16 = 64;

const THREADS_MAX: usize = 256;

/// Upper bound on durations: one day.
const MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// Checked settings, made from a [`Config`].
#[derive(Clone)]
pub(crate) struct Settings {
    /// Names, paths and other settings that are used as they are.
    pub(crate) config: Config,
    /// The engine's settings; `None` to keep data in memory.
    pub(crate) store: Option<DiskConfig>,
    pub(crate) shares: MemoryShares,
    /// How long a stop waits for requests in flight.
    pub(crate) stop_grace: Duration,
    /// The front ends' certificate; `None` without TLS.
    pub(crate) tls: Option<Tls>,
    /// The connection limits. They are lower than configured if the process has too few file descriptors.
    pub(crate) connections: ConnectionLimits,
    /// The counters of the Redis front end. The servers report its refusals to `status`.
    pub(crate) redis_metrics: Arc<dkvs_redis::Metrics>,
    /// The channel from the servers to the Redis front end.
    pub(crate) redis_inbox: dkvs_redis::Inbox,
    pub(crate) redis_announce: Option<dkvs_redis::Address>,
    pub(crate) eviction: Eviction,
    /// The number of keys that the servers have evicted, for the Redis front end.
    pub(crate) evicted_keys: Arc<AtomicU64>,
    /// The zone in which the servers join.
    pub(crate) zone: Option<Zone>,
    scope: Scope,
    endpoint: EndpointConfig,
}

impl Settings {
    /// Checks all ranges, and loads the cluster key and the certificate.
    pub(crate) fn new(mut config: Config, memory: Memory) -> anyhow::Result<Self> {
        // Shells leave the ~ in --data-dir=~/dkvs alone.
        config.paths().try_for_each(|(key, path)| check_path(key, path, Path::new("")))?;
        within("value_len_max", config.value_len_max, 1..=RECORD_LEN_MAX)?;
        within("siblings_max", config.siblings_max, 1..=SIBLINGS_LEN_MAX)?;
        within("siblings_warn", config.siblings_warn, 2..=SIBLINGS_LEN_MAX)?;
        within("redis_connections_max", config.redis_connections_max.unwrap_or(1), 1..=COUNT_MAX)?;
        let shares = MemoryShares::new(&config, memory);
        within("redis_request_bytes_max", shares.redis_request_bytes_max, 1 << 20..=usize::MAX >> 3)?;
        within("redis_idle_max_ms", config.redis_idle_max_ms, 0..=MS_MAX)?;
        let name = &config.redis_master_name;
        ensure!(
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()),
            "redis_master_name must be one word of ASCII, such as mymaster, not {name:?}"
        );
        within("servers_per_machine", config.servers_per_machine, 1..=SERVERS_PER_MACHINE_MAX)?;
        within("front_end_threads", config.front_end_threads.unwrap_or(1), 1..=THREADS_MAX)?;
        within("calls_max", config.calls_max, 1..=COUNT_MAX)?;
        within("requests_max", config.requests_max, 1..=COUNT_MAX)?;
        within("table_bytes_max", shares.table_bytes_max, 1 << 20..=usize::MAX)?;
        within("log_bytes_max", shares.log_bytes_max, 1 << 16..=u64::MAX)?;
        within("sessions_max", config.sessions_max, 1..=COUNT_MAX)?;
        within("streams_max", config.streams_max, 1..=COUNT_MAX)?;
        within("stream_bytes_max", shares.stream_bytes_max, 1..=usize::MAX)?;
        within("timeout_max_ms", config.timeout_max_ms, 1..=MS_MAX)?;
        within("ping_interval_ms", config.ping_interval_ms, 10..=MS_MAX)?;
        within("retransmit_max_ms", config.retransmit_max_ms, 1..=MS_MAX)?;
        within("stream_idle_max_ms", config.stream_idle_max_ms, 1..=MS_MAX)?;
        within("join_wait_ms", config.join_wait_ms, 0..=MS_MAX)?;
        within("stop_grace_ms", config.stop_grace_ms, 0..=MS_MAX)?;
        within("clock_skew_max_ms", config.clock_skew_max_ms, 0..=MS_MAX)?;
        within("flush_interval_ms", config.flush_interval_ms, 1..=MS_MAX)?;
        within("repair_interval_ms", config.repair_interval_ms, 0..=MS_MAX)?;
        within("reap_interval_ms", config.reap_interval_ms, 0..=MS_MAX)?;
        within("scrub_pause_ms", config.scrub_pause_ms, 1..=MS_MAX)?;
        config.http_hosts.iter().try_for_each(|name| check_host(name))?;
        listen::check_hosts(&config)?;
        let endpoint = EndpointConfig {
            keys: server_keys(&config)?,
            datagram_len_max: config.datagram_len_max,
            calls_max: config.calls_max,
            requests_max: config.requests_max,
            sessions_max: config.sessions_max,
            stream_bytes_max: shares.stream_bytes_max,
            retransmit_min: Duration::from_millis(config.retransmit_min_ms),
            retransmit_max: Duration::from_millis(config.retransmit_max_ms),
            stream_idle_max: Duration::from_millis(config.stream_idle_max_ms),
            ..EndpointConfig::default()
        };
        let store = DiskConfig {
            cache_bytes_max: shares.cache_bytes_max,
            flush_interval: Duration::from_millis(config.flush_interval_ms),
            log_bytes_max: shares.log_bytes_max,
            free_bytes_min: config.disk_free_bytes_min,
            ..DiskConfig::default()
        };
        Ok(Self {
            store: if config.memory { None } else { Some(store) },
            shares,
            stop_grace: Duration::from_millis(config.stop_grace_ms),
            endpoint: endpoint.validated()?,
            tls: tls(&config)?,
            connections: ConnectionLimits::wanted(&config, shares.redis_connections_max),
            redis_metrics: Arc::default(),
            redis_inbox: dkvs_redis::Inbox::default(),
            redis_announce: config.redis_announce.as_deref().map(announced).transpose()?,
            eviction: eviction(&config)?,
            evicted_keys: Arc::default(),
            zone: config.zone.as_deref().map(zone).transpose()?,
            scope: config.scope.parse().map_err(|error| anyhow!("scope is {:?}; {error}", config.scope))?,
            config,
        })
    }

    /// A copy of these settings for another group of servers in this process, which has front ends of its own.
    pub(crate) fn beside(&self) -> Self {
        Self {
            redis_metrics: Arc::default(),
            redis_inbox: dkvs_redis::Inbox::default(),
            redis_announce: None,
            evicted_keys: Arc::default(),
            ..self.clone()
        }
    }

    /// The servers' cryptographic keys, which verify credentials. The front ends accept the same credentials.
    pub(crate) fn keys(&self) -> &Keys {
        &self.endpoint.keys
    }

    /// The credential with which this process's front ends call servers. Its name is not a valid client name, so it
    /// cannot be revoked.
    pub(crate) fn front_end_keys(&self) -> Keys {
        self.endpoint.keys.of_client_beside(Role::Admin, "(door)")
    }

    /// Like [`Settings::server`], for a server that starts alone and then joins a cluster. The configured R and W apply
    /// once the cluster has N replicas.
    pub(crate) fn server_alone(
        &self,
        ring: &Arc<Ring>,
        me: ServerIndex,
        addresses: impl Into<Addresses>,
        data_dir: Option<&PathBuf>,
    ) -> anyhow::Result<ServerConfig> {
        let Config { n, r, w, .. } = self.config;
        let config = Config { n: None, r: None, w: None, ..self.config.clone() };
        let alone = Self { config, ..self.clone() }.server(ring, me, addresses, data_dir)?;
        if r.is_none() && w.is_none() {
            return Ok(alone);
        }
        let later = Quorum::with_defaults(usize::MAX, n, r, w);
        Ok(ServerConfig { quorum: later.unwrap_or(alone.quorum), ..alone })
    }

    /// The default quorum under `view`. Falls back to majorities if the configured R or W no longer fit N.
    pub(crate) fn quorum_in(&self, view: &View) -> anyhow::Result<Quorum> {
        let copies = view.goal().copies;
        let Config { n, r, w, .. } = &self.config;
        if n.is_some_and(|n| n != copies) {
            tracing::warn!(
                copies,
                "the setting n counts only in a new cluster: see `dkvs-client cluster copies`"
            );
        }
        let configured = Quorum::with_defaults(copies, Some(copies), *r, *w);
        Ok(configured.or_else(|_| Quorum::with_defaults(copies, Some(copies), None, None))?)
    }

    /// Returns the configuration of the server `me` of `ring`. `addresses` are those of the ring's servers.
    pub(crate) fn server(
        &self,
        ring: &Arc<Ring>,
        me: ServerIndex,
        addresses: impl Into<Addresses>,
        data_dir: Option<&PathBuf>,
    ) -> anyhow::Result<ServerConfig> {
        let Config { n, r, w, .. } = self.config;
        // Messages show an absolute path, because operators may not know the working directory.
        let data_dir = data_dir.map(|path| std::path::absolute(path).unwrap_or(path.clone()));
        let tls = self.tls.clone();
        let redis_metrics = self.redis_metrics.clone();
        let inbox = self.redis_inbox.clone();
        Ok(ServerConfig {
            quorum: Quorum::with_defaults(Layout::new(ring.servers().clone()).copies_max(), n, r, w)
                .map_err(|error| anyhow!("the default quorum is impossible: {error}"))?,
            sloppy: self.config.sloppy,
            scope: self.scope,
            durability: self.config.durability.into(),
            disk_free_bytes_min: self.config.disk_free_bytes_min,
            scrub_bytes_per_s: self.config.scrub_bytes_per_s,
            scrub_pause: Duration::from_millis(self.config.scrub_pause_ms),
            hint_bytes_max: self.config.hint_bytes_max,
            table_bytes_max: self.shares.table_bytes_max,
            change_bytes_max: self.shares.change_bytes_max,
            background_bytes_max: self.shares.background_bytes_max,
            repair_interval: Duration::from_millis(self.config.repair_interval_ms),
            repair_bytes_per_s_max: self.config.repair_bytes_per_s_max,
            reap_interval: Duration::from_millis(self.config.reap_interval_ms),
            ping_interval: Duration::from_millis(self.config.ping_interval_ms),
            siblings: SiblingLimits {
                warn: self.config.siblings_warn,
                max: self.config.siblings_max,
                ..SiblingLimits::default()
            },
            value_len_max: self.config.value_len_max,
            clock_skew_ms_max: self.config.clock_skew_max_ms,
            timeout_max: Duration::from_millis(self.config.timeout_max_ms),
            endpoint: EndpointConfig {
                streams_max: self.connections.incoming,
                outgoing_streams_max: self.connections.outgoing,
                ..self.endpoint.clone()
            },
            data_dir: data_dir.map(|path| path.display().to_string()).unwrap_or_default(),
            certificate_expires: Arc::new(move || tls.as_ref()?.expires()),
            eviction: self.eviction.clone(),
            evicted_keys: self.evicted_keys.clone(),
            refused_commands: Arc::new(move || redis_metrics.refusals()),
            front_end: Some(Arc::new(move |ask| inbox.ask(ask))),
            ..ServerConfig::new(ring.clone(), me, addresses, wall_clock(), rand::random())?
        })
    }
}

fn eviction(Config { evict_from, evict_above_bytes, .. }: &Config) -> anyhow::Result<Eviction> {
    match (evict_from.is_empty(), *evict_above_bytes) {
        (false, 0) => bail!("evict_from names a cache, but it has no budget: set evict_above_bytes too"),
        (true, 1..) => bail!("evict_above_bytes is set, but there is no cache: name one in evict_from"),
        (_, bytes_max) => Ok(Eviction { caches: evict_from.iter().map(|name| name.0).collect(), bytes_max }),
    }
}

fn zone(text: &str) -> anyhow::Result<Zone> {
    Zone::new(text).ok_or_else(|| ServersFault::Zone { value: text.into() }.into())
}

fn announced(text: &str) -> anyhow::Result<dkvs_redis::Address> {
    let name: ServerName =
        text.parse().with_context(|| format!("redis_announce must be HOST:PORT, not {text:?}"))?;
    Ok(dkvs_redis::Address { host: name.host().to_string(), port: name.port() })
}

/// The keys of a server with this configuration.
pub(crate) fn server_keys(config: &Config) -> anyhow::Result<Keys> {
    Ok(accepted(config)?.map_or_else(Keys::open, |(secrets, revoked)| Keys::server(secrets, revoked)))
}

/// Reads the cluster's secrets and the names of revoked clients. `None` without a cluster key.
pub(crate) fn accepted(config: &Config) -> anyhow::Result<Option<(Secrets, BTreeSet<String>)>> {
    let Some(path) = &config.cluster_key else {
        ensure!(config.revoked.is_empty(), "revoked names clients, but there is no cluster_key to call with");
        return Ok(None);
    };
    // The error does not quote the entry, because that may be a whole credential.
    let revoked = (1..).zip(&config.revoked).map(|(place, name): (usize, _)| {
        client_name(name).with_context(|| format!("entry {place} of revoked is wrong"))
    });
    let revoked: BTreeSet<String> = revoked.collect::<anyhow::Result<_>>()?;
    ensure!(revoked.len() <= REVOKED_NAMES_MAX, TooManyRevoked);
    Ok(Some((Secrets::read(path)?, revoked)))
}

fn tls(config: &Config) -> anyhow::Result<Option<Tls>> {
    match (&config.tls_cert, &config.tls_key) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) if config.tls.is_some() => {
            bail!("tls is \"off\", and tls_cert names a certificate: remove one of the two settings")
        }
        (Some(certificate), Some(key)) => Ok(Some(Tls::read(certificate, key)?)),
        (Some(_), None) | (None, Some(_)) => {
            bail!("a certificate needs its private key: set both tls_cert and tls_key")
        }
    }
}

/// Validates a name in `http_hosts`. It takes no port, because the front end ignores the port in `Host`.
fn check_host(name: &str) -> anyhow::Result<()> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    ensure!(
        !name.is_empty() && name.chars().all(is_name),
        "http_hosts has {name:?}; write a name such as \"kv.example.org\", without http:// and without a port"
    );
    Ok(())
}

fn within<T: PartialOrd + Display>(name: &str, value: T, allowed: RangeInclusive<T>) -> anyhow::Result<()> {
    let min = allowed.start();
    let max = allowed.end();
    ensure!(allowed.contains(&value), "{name} is {value}; it must be from {min} to {max}");
    Ok(())
}

/// The system clock. A time before 1970 reads as 1970, which is harmless, because a server's hybrid clock never goes
/// back.
fn wall_clock() -> WallClock {
    Arc::new(|| SystemTime::now().duration_since(UNIX_EPOCH).map(millis).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use dkvs_core::ring::servers::parse;

    use super::*;

    const MEMORY: Memory = Memory::AMPLE;

    fn ring() -> Arc<Ring> {
        let list = parse("127.0.0.1 1 1\n127.0.0.1 2 1\n127.0.0.1 3 1\n", "test").unwrap();
        Arc::new(Ring::new(list))
    }

    fn server(config: Config) -> anyhow::Result<ServerConfig> {
        Settings::new(config, MEMORY)?.server(&ring(), ServerIndex::new(0), Vec::new(), None)
    }

    #[test]
    fn the_defaults_are_those_of_the_libraries() {
        let ours = server(Config::default()).unwrap();
        let theirs = ServerConfig::new(ring(), ServerIndex::new(0), Vec::new(), wall_clock(), 0).unwrap();
        let rest = |config: &ServerConfig| {
            let ServerConfig {
                quorum,
                sloppy,
                durability,
                disk_free_bytes_min,
                scrub_bytes_per_s,
                scrub_pause,
                hint_bytes_max,
                repair_interval,
                repair_bytes_per_s_max,
                reap_interval,
                ping_interval,
                siblings,
                value_len_max,
                clock_skew_ms_max,
                timeout_max,
                endpoint,
                ..
            } = config.clone();
            let storage = (durability, disk_free_bytes_min, scrub_bytes_per_s, scrub_pause);
            let pace = (repair_interval, repair_bytes_per_s_max, reap_interval);
            let repair = (hint_bytes_max, pace, ping_interval, siblings);
            (
                (quorum, sloppy),
                storage,
                repair,
                value_len_max,
                clock_skew_ms_max,
                timeout_max,
                format!("{endpoint:?}"),
            )
        };
        assert_eq!(rest(&ours), rest(&theirs));
        let store = DiskConfig { free_bytes_min: theirs.disk_free_bytes_min, ..DiskConfig::default() };
        let config = Config { cache_bytes_max: Some(store.cache_bytes_max), ..Config::default() };
        assert_eq!(Settings::new(config, MEMORY).unwrap().store, Some(store));
        assert_eq!(ours.background_bytes_max, theirs.background_bytes_max);
        assert_eq!(ours.change_bytes_max, theirs.change_bytes_max);
        let shares = MemoryShares::new(&Config::default(), MEMORY);
        let redis = dkvs_redis::Config::default();
        assert_eq!(shares.redis_request_bytes_max, redis.request_bytes_max);
        assert_eq!(shares.redis_reply_bytes_max, redis.reply_bytes_max);
    }

    #[test]
    fn a_wrong_setting_is_named_with_what_is_allowed() {
        let set = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            server(config).err().unwrap().to_string()
        };
        let table = [
            (set(|c| c.value_len_max = 0), "value_len_max is 0; it must be from 1 to 67108864"),
            (
                set(|c| c.datagram_len_max = 100),
                "datagram_len_max is 100; it must be from 508 to 65507 bytes",
            ),
            (set(|c| c.requests_max = 0), "requests_max is 0; it must be from 1 to "),
            (set(|c| c.retransmit_min_ms = 900), "retransmit_min_ms is 900; it must be from 1 to "),
            (set(|c| c.timeout_max_ms = 0), "timeout_max_ms is 0; it must be from 1 to 86400000"),
            (
                set(|c| c.n = Some(4)),
                "the default quorum is impossible: n is 4; it must be at most 3, the number of servers",
            ),
            (
                set(|c| c.w = Some(4)),
                "the default quorum is impossible: w is 4; it must be at most 3, the number of copies (n)",
            ),
            (
                set(|c| c.http_hosts = vec!["kv.example.org".into(), "https://kv.example.org".into()]),
                "http_hosts has \"https://kv.example.org\"; write a name such as",
            ),
            (
                set(|c| c.http_hosts = vec!["kv.example.org".into()]),
                "http_hosts has \"kv.example.org\", and without a key anybody",
            ),
            (set(|c| c.r = Some(0)), "the default quorum is impossible: r is 0; it must be at least 1"),
        ];
        for (error, expected) in table {
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
