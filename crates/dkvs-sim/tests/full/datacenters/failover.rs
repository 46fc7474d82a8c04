//! Which coordinators a client tries while the link is cut.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use dkvs::{Client, ClientConfig, EndpointConfig, Error, Scope};
use dkvs_sim::fleet::{Fleet, name, run_in};
use dkvs_testkit::network::Link;

use super::sites::{EU, FAR, SECOND, US, is_near, load, timed};

/// `us` has more servers than one request can try.
const SITES: [&str; 8] = ["eu", "eu", "eu", "us", "us", "us", "us", "us"];
const SERVERS: u16 = 8;
const CLIENT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 1));

fn address(server: u16) -> SocketAddr {
    name(server).to_string().parse().expect("a server's name is its address")
}

fn link_client(fleet: &Fleet, servers: Range<u16>, link: Link) {
    servers.for_each(|server| fleet.network.set(CLIENT, address(server), link));
}

/// A client in `eu` with no server in its process.
async fn client(fleet: &Fleet) -> Result<Client> {
    let endpoint = EndpointConfig { is_simulated: true, ..EndpointConfig::default() };
    let config = ClientConfig { endpoint, seed: Some(1), ..ClientConfig::default() };
    let (ring, addresses) = (fleet.client(EU).ring(), Vec::from_iter((0..SERVERS).map(address)));
    let client = Client::with_socket(fleet.network.port(CLIENT), (*ring).clone(), addresses, None, config)?;
    link_client(fleet, US..SERVERS, FAR);
    client.set_datacenter("eu").await?;
    load(&client, 0..100).await?;
    Ok(client)
}

fn cut(fleet: &Fleet) {
    fleet.link_sites(Link::Cut);
    link_client(fleet, US..SERVERS, Link::Cut);
}

#[test]
fn a_coordinator_that_waits_for_the_other_side_is_not_taken_for_silent() -> Result<()> {
    run_in(&SITES, SERVERS, async |fleet| {
        let client = client(fleet).await?;
        cut(fleet);
        for timeout in [100, 160, 200, 300].map(Duration::from_millis) {
            let put = client.put("key", "v").scope(Scope::Global).sloppy(true);
            let put = put.timeout(timeout).await;
            assert!(matches!(&put, Err(Error::Unknown(report)) if report.needed == 4), "{put:?}");
            assert!(is_near(timed(client.put("key", "v").sloppy(true)).await?));
        }
        Ok(())
    })
}

#[test]
fn a_sloppy_put_returns_to_a_suspected_owner_if_a_far_server_is_silent() -> Result<()> {
    run_in(&SITES, SERVERS, async |fleet| {
        let client = client(fleet).await?;
        link_client(fleet, EU..US, Link::Cut);
        client.put("key", "far").sloppy(true).timeout(10 * SECOND).await?;
        link_client(fleet, EU..US, Link::Far(Duration::ZERO));
        cut(fleet);
        let put = client.put("key", "near").sloppy(true).await?;
        assert!(put.stand_ins().is_empty(), "{put:?}");
        Ok(())
    })
}
