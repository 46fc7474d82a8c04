//! The simulated network has the faults that were asked for, and no others.

use std::net::IpAddr;
use std::time::Duration;

use dkvs_sim::network_faults::{Conditions, Flight, NetworkFaults};
use rand::SeedableRng;
use rand::rngs::StdRng;

const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));
const C: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3));

fn arrived(network_faults: &NetworkFaults, from: IpAddr, to: IpAddr) -> Vec<Flight> {
    (0..1_000).flat_map(|_| network_faults.fate(0, from, to, &[7; 100])).collect()
}

#[test]
fn a_network_without_faults_changes_nothing() {
    let network_faults = NetworkFaults::new(StdRng::seed_from_u64(1));
    let flights = arrived(&network_faults, A, B);
    assert_eq!(flights.len(), 1_000);
    assert!(flights.iter().all(|flight| flight.delay.is_zero() && flight.bytes == [7; 100]));
}

#[test]
fn a_fault_at_a_host_hits_what_it_sends_and_gets_and_nothing_else() {
    let network_faults = NetworkFaults::new(StdRng::seed_from_u64(1));
    let bad = Conditions { loss: 0.5, ..Conditions::default() };
    network_faults.begin_at(A, bad);
    for (from, to) in [(A, B), (B, A)] {
        let count = arrived(&network_faults, from, to).len();
        assert!((400..600).contains(&count), "{count}");
    }
    assert_eq!(arrived(&network_faults, B, C).len(), 1_000);
    network_faults.end_at(A, bad);
    assert_eq!(arrived(&network_faults, A, B).len(), 1_000);
}

#[test]
fn faults_that_overlap_end_one_by_one() {
    let network_faults = NetworkFaults::new(StdRng::seed_from_u64(1));
    let (all, half) = (
        Conditions { loss: 1.0, ..Conditions::default() },
        Conditions { loss: 0.5, ..Conditions::default() },
    );
    network_faults.begin_everywhere(all);
    network_faults.begin_everywhere(half);
    assert_eq!(arrived(&network_faults, A, B).len(), 0);
    network_faults.end_everywhere(all);
    assert!((400..600).contains(&arrived(&network_faults, A, B).len()));
    network_faults.end_everywhere(half);
    assert_eq!(arrived(&network_faults, A, B).len(), 1_000);
}

#[test]
fn a_late_direction_is_late_until_one_moment_and_the_other_is_not() {
    let network_faults = NetworkFaults::new(StdRng::seed_from_u64(1));
    network_faults.late_until(A, B, 900);
    let delay = |now, from, to| network_faults.fate(now, from, to, &[7]).remove(0).delay;
    assert_eq!(delay(200, A, B), Duration::from_micros(700));
    assert_eq!(delay(900, A, B), Duration::ZERO);
    assert_eq!(delay(1_000, A, B), Duration::ZERO);
    assert_eq!(delay(200, B, A), Duration::ZERO);
    assert_eq!(delay(200, A, C), Duration::ZERO);
    network_faults.echo_until(C, A, 900);
    let mut copies = network_faults.fate(200, C, A, &[7]);
    copies.sort_by_key(|flight| flight.delay);
    assert_eq!([copies[0].delay, copies[1].delay], [Duration::ZERO, Duration::from_micros(700)]);
    assert_eq!(network_faults.fate(900, C, A, &[7]).len(), 1);
    network_faults.late_once_spoken_to(B, C, 900);
    assert_eq!(delay(200, B, C), Duration::ZERO);
    assert_eq!(delay(200, C, B), Duration::ZERO);
    assert_eq!(delay(200, B, C), Duration::from_micros(700));
}

#[test]
fn every_kind_of_trouble_happens_about_as_often_as_asked() {
    let network_faults = NetworkFaults::new(StdRng::seed_from_u64(1));
    let delay_max = Duration::from_millis(100);
    network_faults.begin_everywhere(Conditions {
        loss: 0.1,
        duplication: 0.2,
        corruption: 0.3,
        delay: 0.4,
        delay_max,
    });
    let flights = arrived(&network_faults, A, B);
    assert!((1_000..1_160).contains(&flights.len()), "{}", flights.len());
    let damaged = flights.iter().filter(|flight| flight.bytes != [7; 100]).count();
    assert!((250..400).contains(&damaged), "{damaged}");
    let late = flights.iter().filter(|flight| !flight.delay.is_zero()).count();
    assert!((350..520).contains(&late), "{late}");
    assert!(flights.iter().all(|flight| flight.delay <= delay_max));
}

#[test]
fn a_narrow_uplink_queues_datagrams_and_loses_those_beyond_its_queue() {
    let network_faults = NetworkFaults::new(StdRng::seed_from_u64(1));
    network_faults.set_bandwidth(A, Some(10_000));
    let delays: Vec<_> =
        arrived(&network_faults, A, B).iter().map(|flight| flight.delay.as_millis()).collect();
    assert_eq!(delays, Vec::from_iter((10..=210).step_by(10)));
    assert_eq!(arrived(&network_faults, B, A).len(), 1_000);
    network_faults.set_bandwidth(A, None);
    assert_eq!(arrived(&network_faults, A, B).len(), 1_000);
}
