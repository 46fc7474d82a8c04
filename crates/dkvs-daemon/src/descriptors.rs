//! Budgets the process's file descriptors, so that connections cannot starve storage.
//!
//! A store that cannot open a file stops taking writes. Each store and the process itself therefore have a reserve, and
//! the connection limits are scaled to fit the rest.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;

/// The descriptors reserved for one store: tables, WAL, and the files of reads, flushes and compactions.
const STORE_RESERVE: usize = 192;

/// Descriptors of one server beside its store and its connections: its port and its event loop.
const SERVER_RESERVE: usize = 8;

/// Descriptors of the process: standard streams, signals, listeners and event loops of front ends, name lookups, files
/// reloaded on SIGHUP, and HTTP connections that are being refused.
const PROCESS_RESERVE: usize = 64;

/// Limit on the outgoing connections of a server or a front end, unless `streams_max` is larger.
const OUTGOING_MIN: usize = 1_024;

/// HTTP connections beyond this many are meant for clients that wait for a key, and get only the descriptors that
/// nothing else needs.
const HTTP_BASIC: usize = 1_024;

/// Each kind of connection gets this many before the rest is divided in proportion.
const BASIC: usize = 32;

/// No limit drops below this, because a server needs some connections to work.
const FLOOR: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    /// Connections to each server, in the native protocol.
    pub(crate) incoming: usize,
    /// Connections from each server and each front end to servers.
    pub(crate) outgoing: usize,
    pub(crate) redis: usize,
    pub(crate) http: usize,
}

/// What runs in the process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pub(crate) servers: usize,
    pub(crate) front_end_threads: usize,
    pub(crate) has_stores: bool,
    pub(crate) has_redis: bool,
    pub(crate) has_http: bool,
}

impl ConnectionLimits {
    /// The limits if there are enough descriptors.
    pub(crate) fn wanted(config: &Config, redis: usize) -> Self {
        Self {
            incoming: config.streams_max,
            outgoing: config.streams_max.max(OUTGOING_MIN),
            redis,
            http: dkvs_http::CONNECTIONS_MAX,
        }
    }

    fn map(self, each: impl Fn(usize) -> usize) -> Self {
        let [incoming, outgoing, redis, http] =
            [self.incoming, self.outgoing, self.redis, self.http].map(each);
        Self { incoming, outgoing, redis, http }
    }
}

impl Process {
    /// Raises the limit of open files as far as needed and allowed, and returns connection limits that fit it.
    pub(crate) fn claim(self, wanted: ConnectionLimits) -> ConnectionLimits {
        let allowed = raise_limit(self.needs(wanted));
        let wanted = self.with_spare_for_http(wanted, allowed);
        let needed = self.needs(wanted);
        let limits = self.fit(wanted, allowed);
        let least = self.needs(limits);
        if least > allowed {
            tracing::error!(
                allowed,
                least,
                needed,
                "too few open files for the stores of this process: they may fail as they grow. Raise the limit to \
                 {needed} with ulimit -n, or with LimitNOFILE in systemd"
            );
        } else if limits != wanted {
            tracing::warn!(
                allowed,
                streams_max = limits.incoming,
                redis_connections_max = self.has_redis.then_some(limits.redis),
                http_connections_max = self.has_http.then_some(limits.http),
                "fewer connections are accepted, so that storage has enough open files. Raise the limit to {needed} \
                 with ulimit -n, or with LimitNOFILE in systemd"
            );
        }
        limits
    }

    fn with_spare_for_http(self, wanted: ConnectionLimits, allowed: usize) -> ConnectionLimits {
        let missing = self.needs(wanted).saturating_sub(allowed);
        ConnectionLimits { http: wanted.http.saturating_sub(missing).max(HTTP_BASIC), ..wanted }
    }

    /// Peak number of open descriptors under these limits.
    fn needs(self, ConnectionLimits { incoming, outgoing, redis, http }: ConnectionLimits) -> usize {
        let server = SERVER_RESERVE + usize::from(self.has_stores) * STORE_RESERVE + incoming + outgoing;
        // Like a server, each front-end thread after the first has a port and an event loop.
        let threads = (self.front_end_threads - 1) * SERVER_RESERVE;
        let front_end = |is_open, connections| usize::from(is_open) * (connections + outgoing + threads);
        PROCESS_RESERVE
            + self.servers * server
            + front_end(self.has_redis, redis)
            + front_end(self.has_http, http)
    }

    /// Lowers the limits until they fit in `allowed` descriptors, or reach [`FLOOR`].
    fn fit(self, wanted: ConnectionLimits, allowed: usize) -> ConnectionLimits {
        let needed = self.needs(wanted);
        if needed <= allowed {
            return wanted;
        }
        // All limits first get the same cap. The spare descriptors are then divided in proportion to what each limit
        // still lacks.
        let capped = |cap: usize| wanted.map(|limit| limit.min(cap));
        let cap = (FLOOR..=BASIC).rev().find(|&cap| self.needs(capped(cap)) <= allowed).unwrap_or(FLOOR);
        let basic = self.needs(capped(cap));
        let spare = allowed.saturating_sub(basic) as u64;
        let missing = (needed - basic).max(1) as u64;
        wanted.map(|limit| {
            let more = limit.saturating_sub(cap) as u64 * spare / missing;
            limit.min(cap) + usize::try_from(more).unwrap_or_default()
        })
    }
}

/// Raises the soft limit, which many systems set to 1,024, up to the hard one. Returns the limit in force.
fn raise_limit(needed: usize) -> usize {
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return usize::MAX };
    let mut asked = (needed as u64).min(maximum.unwrap_or(u64::MAX));
    // macOS enforces a lower cap than the hard limit that it reports.
    while asked > current && setrlimit(Resource::Nofile, Rlimit { current: Some(asked), maximum }).is_err() {
        asked -= asked.div_ceil(8);
    }
    usize::try_from(asked.max(current)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_take_no_descriptors_from_other_connections() {
        let wanted =
            ConnectionLimits::wanted(&Config::default(), dkvs_redis::Config::default().connections_max);
        let process =
            Process { servers: 3, front_end_threads: 1, has_stores: true, has_redis: true, has_http: true };
        let allowed = process.needs(wanted) - 2_000;
        let limits = process.fit(process.with_spare_for_http(wanted, allowed), allowed);
        assert_eq!(limits, ConnectionLimits { http: wanted.http - 2_000, ..wanted });
    }

    #[test]
    fn connections_leave_the_reserves_alone_and_use_the_rest() {
        let wanted =
            ConnectionLimits::wanted(&Config::default(), dkvs_redis::Config::default().connections_max);
        for servers in [1, 3, 5, 64] {
            for (has_redis, has_http) in [(false, false), (true, false), (true, true)] {
                let process =
                    Process { servers, front_end_threads: 1, has_stores: true, has_redis, has_http };
                let (least, most) = (process.needs(wanted.map(|_| FLOOR)), process.needs(wanted));
                assert_eq!(process.fit(wanted, most), wanted);
                assert_eq!(process.fit(wanted, 0), wanted.map(|_| FLOOR));
                for allowed in (least..most).step_by(97) {
                    let needs = process.needs(process.fit(wanted, allowed));
                    assert!(
                        needs <= allowed && allowed - needs <= 2 * servers + 4,
                        "{process:?} {allowed} {needs}"
                    );
                }
            }
        }
    }
}
