//! The ports that each machine opens.

use anyhow::ensure;
use clap::value_parser;

#[derive(clap::Args, Clone, Copy, Debug, PartialEq)]
pub(super) struct Ports {
    /// The port for other servers and dkvs-client. Further servers of a machine take the next ones
    #[arg(long = "port", value_name = "PORT", default_value_t = 1234)]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub(super) native: u16,

    /// The port for Redis clients. Choose another one if a Redis runs on the same machines
    #[arg(long = "redis-port", value_name = "PORT", default_value_t = 6379)]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub(super) redis: u16,

    /// The port for HTTP clients, the live page and Prometheus
    #[arg(long = "http-port", value_name = "PORT", default_value_t = 8080)]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub(super) http: u16,
}

impl Ports {
    /// Checks that a machine with `count` servers can open all of them.
    pub(super) fn check(self, count: u16) -> anyhow::Result<()> {
        let Self { native, redis, http } = self;
        ensure!(
            native.checked_add(count - 1).is_some(),
            "--port {native} leaves no ports for {count} servers: lower it"
        );
        let natives = native..=native + (count - 1);
        ensure!(
            redis != http && !natives.contains(&redis) && !natives.contains(&http),
            "--port {}, --redis-port {redis} and --http-port {http} must differ",
            self.of_servers(count)
        );
        Ok(())
    }

    /// The native ports of a machine with `count` servers.
    pub(super) fn of_servers(self, count: u16) -> String {
        if count == 1 {
            self.native.to_string()
        } else {
            format!("{}-{}", self.native, self.native + (count - 1))
        }
    }
}
