//! The text of each file that `plan` writes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use dkvs_auth::{Role, Secrets};
use dkvs_core::ring::servers::{Host, ServerList, ServerName};

use super::machines::Network;
use super::ports::Ports;
use super::{HOSTS, KEY_FILE};

/// All files but the original key, with their paths in the directory.
pub(super) fn all(
    servers: &ServerList,
    count: u16,
    ports: Ports,
    allow: &[Network],
    secrets: &Secrets,
) -> Vec<(PathBuf, String)> {
    let credential = |role, name| format!("{}\n", *secrets.credential(role, name).line());
    let ring = format!("# HOST PORT COUNT [ZONE]\n{servers}");
    let mut files = vec![
        ("servers.txt".into(), ring.clone()),
        ("admin.credential".into(), credential(Role::Admin, "admin")),
        ("app.credential".into(), credential(Role::Write, "app")),
        ("monitoring/monitor.credential".into(), credential(Role::Monitor, "metrics")),
        ("monitoring/prometheus.yml".into(), prometheus(servers, ports)),
    ];
    let addresses = firsts(servers, ports).filter_map(ServerName::ip);
    let sources: Vec<Network> = allow.iter().copied().chain(addresses.map(Network::from)).collect();
    // An IPv6 socket serves IPv4 too, but some machines have no IPv6.
    let has_ipv6 = sources.iter().any(|source| source.address.is_ipv6());
    let wildcard = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let firewall = if allow.is_empty() { None } else { Some(firewall(&sources, count, ports)) };
    for host in firsts(servers, ports).map(ServerName::host) {
        let directory = Path::new(HOSTS).join(host.to_string());
        files.extend([
            (directory.join("dkvs.toml"), settings(host, count, ports, wildcard)),
            (directory.join("servers.txt"), ring.clone()),
            (directory.join(KEY_FILE), secrets.text().to_string()),
            (directory.join("openssl.cnf"), certificate_request(host)),
        ]);
        files.extend(firewall.clone().map(|rules| (directory.join("firewall.nft"), rules)));
    }
    files
}

/// The first server of each machine.
fn firsts(servers: &ServerList, ports: Ports) -> impl Iterator<Item = &ServerName> {
    servers.iter().map(|entry| &entry.name).filter(move |name| name.port() == ports.native)
}

fn address(host: &Host, port: u16) -> String {
    match host {
        Host::Ip(ip) => SocketAddr::new(*ip, port).to_string(),
        Host::Name(name) => format!("{name}:{port}"),
    }
}

fn settings(host: &Host, count: u16, ports: Ports, wildcard: IpAddr) -> String {
    let [native, redis, http] =
        [ports.native, ports.redis, ports.http].map(|port| SocketAddr::new(wildcard, port));
    let advertise = address(host, ports.native);
    let announce = address(host, ports.redis);
    let several = if count > 1 { format!("servers_per_machine = {count}\n") } else { String::new() };
    format!(
        r#"# The server on {host}. `dkvs-server settings` explains all settings.
advertise = "{advertise}"
listen = "{native}"
{several}ring_file = "servers.txt"
data_dir = "/var/lib/dkvs"
cluster_key = "{KEY_FILE}"

redis = "{redis}"
redis_announce = "{announce}"
http = "{http}"
tls_cert = "tls.crt"
tls_key = "tls.key"
"#
    )
}

fn certificate_request(host: &Host) -> String {
    let kind = match host {
        Host::Ip(_) => "IP",
        Host::Name(_) => "DNS",
    };
    format!(
        "# The certificate of {host}, for `openssl req -config`.
[req]
prompt = no
distinguished_name = subject
req_extensions = server
x509_extensions = server

[subject]
CN = DKVS server

[server]
subjectAltName = {kind}:{host}
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth
"
    )
}

/// The nftables rules. They have no host names, because a machine loads them at boot, before it can resolve any.
fn firewall(sources: &[Network], count: u16, ports: Ports) -> String {
    let Ports { redis, http, .. } = ports;
    let native = ports.of_servers(count);
    let accept = |source: &Network| {
        format!("        {} saddr {source} accept\n", if source.address.is_ipv4() { "ip" } else { "ip6" })
    };
    let accepted: String = sources.iter().map(accept).collect();
    format!(
        "# Keeps other networks from the ports of DKVS, and leaves all other traffic alone. Load it with `nft -f`.
# The first two lines remove the rules of an earlier load.
table inet dkvs
delete table inet dkvs

table inet dkvs {{
    chain input {{
        type filter hook input priority filter; policy accept;
        iif lo accept
{accepted}        udp dport {native} drop
        tcp dport {{ {native}, {redis}, {http} }} drop
    }}
}}
"
    )
}

fn prometheus(servers: &ServerList, ports: Ports) -> String {
    let target = |host| format!("          - \"{}\"\n", address(host, ports.http));
    let targets: String = firsts(servers, ports).map(|first| target(first.host())).collect();
    format!(
        "# Put alerts.yml, and the certificate of the servers' authority as ca.crt, beside this file.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: dkvs
    scrape_interval: 15s
    scheme: https
    tls_config: {{ ca_file: ca.crt }}
    authorization: {{ credentials_file: monitor.credential }}
    static_configs:
      - targets:
{targets}"
    )
}
