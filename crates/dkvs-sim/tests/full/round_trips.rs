//! On a distant network, a long value takes as many round trips as a short one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Ring, servers};
use dkvs_cluster::{Server, ServerConfig};
use dkvs_core::quorum::Quorum;
use dkvs_net::EndpointConfig;
use dkvs_sim::network_faults::NetworkFaults;
use dkvs_sim::socket::SimSocket;
use dkvs_sim::trace::Trace;
use dkvs_storage::{MemoryStore, Start};
use futures::future::try_join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

/// Between any two machines, in each direction.
const LATENCY: Duration = Duration::from_millis(20);
const PORT: u16 = 4_000;

fn endpoint() -> EndpointConfig {
    EndpointConfig { is_simulated: true, ..EndpointConfig::default() }
}

fn ip(host: u8) -> IpAddr {
    Ipv4Addr::new(192, 168, 0, host).into()
}

/// The round trips that `work` takes, rounded down. Each step of the simulation adds a little.
async fn round_trips<T>(work: impl Future<Output = Result<T, dkvs::Error>>) -> Result<u128, dkvs::Error> {
    let start = Instant::now();
    work.await?;
    Ok(start.elapsed().as_micros() / (2 * LATENCY).as_micros())
}

#[test]
fn hundreds_of_long_puts_and_gets_at_once_take_the_round_trips_of_a_short_one() -> turmoil::Result {
    let mut builder = turmoil::Builder::new();
    builder.min_message_latency(LATENCY).max_message_latency(LATENCY).tcp_capacity(4_096).udp_capacity(4_096);
    let mut sim = builder.simulation_duration(Duration::from_secs(60)).rng_seed(1).build();
    let (faults, trace) =
        (Arc::new(NetworkFaults::new(StdRng::seed_from_u64(1))), Arc::new(Trace::new(false)));
    let list: String = (1..=3).map(|host| format!("{} {PORT} 64\n", ip(host))).collect();
    let ring = Ring::new(servers::parse(&list, "the test")?);
    let addresses: Vec<_> = (1..=3).map(|host| SocketAddr::new(ip(host), PORT)).collect();
    let quorum = Quorum::new(3, 2, 2)?;

    for (host, me) in (1..).zip(ring.servers().indices()) {
        let mut config =
            ServerConfig::new(ring.clone().into(), me, addresses.clone(), Arc::new(|| 1_000), host.into())?;
        (config.quorum, config.endpoint) = (quorum, endpoint());
        let (faults, trace) = (faults.clone(), trace.clone());
        sim.host(ip(host), move || {
            let (listening, config) =
                (SimSocket::listen(ip(host), PORT, faults.clone(), trace.clone()), config.clone());
            async move {
                let _server =
                    Server::start(listening.await?, MemoryStore::new(), Start::New, Vec::new(), config)
                        .await?;
                std::future::pending().await
            }
        });
    }

    sim.client(ip(4), async move {
        let socket = SimSocket::for_calls(ip(4), faults, trace).await?;
        let config = ClientConfig {
            endpoint: endpoint(),
            seed: Some(4),
            timeout: Duration::from_secs(5),
            ..ClientConfig::default()
        };
        let client = Client::with_socket(socket, ring, addresses, Some(quorum), config)?;
        let (short, long) = (Bytes::from(vec![b's'; 100]), Bytes::from(vec![b'l'; 100_000]));
        let put_all = |count| {
            try_join_all((0..count).map(|key| client.put(format!("{key}"), long.clone()).into_future()))
        };
        let get_all = |count| try_join_all((0..count).map(|key| client.get(format!("{key}")).into_future()));

        // The servers meet, the client learns their view, and all links open.
        for _ in 0..2 {
            sleep(Duration::from_secs(2)).await;
            put_all(24).await?;
            get_all(24).await?;
        }
        sleep(Duration::from_secs(1)).await;

        let of_short = round_trips(client.put("short", short).into_future()).await?;
        assert_eq!([of_short, round_trips(put_all(1)).await?, round_trips(put_all(256)).await?], [2; 3]);
        sleep(Duration::from_secs(1)).await;
        let of_short = round_trips(client.get("short").into_future()).await?;
        assert_eq!([of_short, round_trips(get_all(1)).await?, round_trips(get_all(256)).await?], [1; 3]);
        Ok(())
    });
    sim.run()
}
