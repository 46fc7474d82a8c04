//! A stranger floods a real server.

use dkvs_auth::{Keys, Role};
use dkvs_net::scripted::{Heard, Scripted};
use dkvs_net::{Port, Socket};
use dkvs_proto::frame::Frame;
use dkvs_tests::PATIENCE;
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::keys::{secrets, write_key};
use dkvs_tests::processes::binary;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::time::timeout;

use crate::common::strangers::{WITH_KEY, client_with, put};

/// The next datagrams at a port.
async fn next(port: &Port) -> Vec<Vec<u8>> {
    let mut heard = Vec::new();
    while heard.is_empty() {
        timeout(PATIENCE, port.readable()).await.unwrap().unwrap();
        let _ = port.try_recv(&mut |_, datagram| heard.push(datagram.to_vec()));
    }
    heard
}

/// Half of the datagrams are random. The others are a client's, with one byte changed on the way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_million_bad_datagrams_bring_no_byte_back_and_take_no_memory() {
    const DATAGRAMS: u64 = 1_000_000;
    /// Datagrams of one system call.
    const RUN: usize = 64;
    /// Runs that the server's buffer holds.
    const RUNS: usize = 24;
    const GROWTH_MAX_MIB: u64 = 8;

    let directory = RunDirectory::new("bad_datagrams", rand::random());
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, WITH_KEY);
    fleet.start(&[0]);
    let operator = client_with(&fleet, secrets().credential(Role::Admin, "operator")).await;
    let (to, keys) = (fleet.address(0), Keys::client(secrets().credential(Role::Write, "shop")));
    let port = Port::for_calls(&[to]).unwrap();
    // Shakes hands. All datagrams that come are the answer.
    let connect = async |session| {
        let mut process = Scripted::new(keys.clone(), session);
        let hello = process.hello(to);
        port.send(to, &hello, hello.len()).unwrap();
        let heard: Vec<Heard> =
            next(&port).await.iter().map(|datagram| process.hears(to, datagram)).collect();
        assert_eq!(heard, [Heard::Answer]);
        process
    };
    let mut shop = connect(1).await;
    let (kind, body) = put(fleet.ring().id(), 1).encode();
    let request = shop.says(to, 0, &[Frame { kind, id: 1, expires: 0, body: &body }]).unwrap();
    let hello = Scripted::new(keys.clone(), 2).hello(to);

    let (mut random, mut peak) = (StdRng::seed_from_u64(1), None);
    loop {
        for run in 0..RUNS {
            let real = if run == 0 { &hello } else { &request };
            let mut datagrams = real.repeat(RUN);
            if run % 2 == 1 {
                random.fill_bytes(&mut datagrams);
            } else {
                for datagram in datagrams.chunks_mut(real.len()) {
                    let at = random.random_range(..datagram.len());
                    datagram[at] ^= random.random_range(1..=u8::MAX);
                }
            }
            // The server counts those that arrive.
            let _ = port.send(to, &datagrams, real.len());
        }
        let status = operator.statuses(PATIENCE).await.1.remove(0).unwrap();
        if status.junk_datagrams > DATAGRAMS / 10 {
            peak.get_or_insert_with(|| fleet.resident_peak_mib(0));
        }
        if status.junk_datagrams > DATAGRAMS {
            break;
        }
    }
    let (before, after) = (peak.unwrap(), fleet.resident_peak_mib(0));
    assert!(after <= before + GROWTH_MAX_MIB, "{before} MiB grew to {after} MiB");
    // An answer to any of them would come before this one.
    connect(3).await;
}
