//! The geo commands reply as a real Redis does, also near the poles and at the date line.

use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, Plan};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::replies_tier2::real_redis;

const ODD_COMMANDS: &str = "GEOADD g 180 85.05112878 corner -180 -85.05112878 other|GEOPOS g corner other absent|GEOPOS g|\
    GEOHASH g corner other absent|GEOADD g 181 0 a|GEOADD g 0 86 a|GEOADD g x 0 a|GEOADD g NX XX 0 0 a|GEOADD g 0 0 a 1|\
    GEOADD g XX CH 1 1 corner|GEODIST g corner absent|GEODIST g corner other yd|GEODIST g corner other m m|SET s 1|GEOPOS s|\
    GEOSEARCH s FROMLONLAT 0 0 BYRADIUS 1 m|GEOSEARCH none FROMMEMBER a BYRADIUS 1 m|GEOSEARCH g FROMMEMBER a BYRADIUS 1 m|\
    GEOSEARCH g FROMLONLAT 0 0 FROMMEMBER corner BYRADIUS 1 m|GEOSEARCH g BYRADIUS 1 m ASC DESC|\
    GEOSEARCH g FROMLONLAT 0 0 ASC DESC|GEOSEARCH g FROMLONLAT 0 0 BYRADIUS -1 m|GEOSEARCH g FROMLONLAT 0 0 BYBOX 1 x m|\
    GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 1 m ANY|GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 1 m COUNT 0|\
    GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 1 m STORE d|GEORADIUS_RO g 0 0 1 m STORE d|GEORADIUS g 0 0 1 m STORE d WITHDIST|\
    GEORADIUSBYMEMBER g corner 0 m WITHHASH|GEOSEARCHSTORE s none FROMLONLAT 0 0 BYRADIUS 1 m|EXISTS s";

fn place(random: &mut StdRng) -> String {
    let (longitude, latitude) =
        *[(13.0, 38.0), (180.0, 0.0), (0.0, 85.0), (180.0, -84.0), (-70.0, 66.0)].choose(random).unwrap();
    let spread = 10_f64.powf(random.random_range(-3.0..2.3));
    let longitude = (longitude + random.random_range(-spread..spread) + 540.0) % 360.0 - 180.0;
    format!("{longitude} {}", (latitude + random.random_range(-spread..spread)).clamp(-85.05, 85.05))
}

fn random_commands(random: &mut StdRng) -> Vec<String> {
    let size = |random: &mut StdRng| 10_f64.powf(random.random_range(-1.0..4.4));
    let (center, [radius, width, height]) = (place(random), [size(random), size(random), size(random)]);
    let [from, to] = [0; 2].map(|_| random.random_range(0..1_500));
    vec![
        format!("GEOSEARCH g FROMLONLAT {center} BYRADIUS {radius} km WITHHASH"),
        format!("GEOSEARCH g FROMLONLAT {center} BYBOX {width} {height} km COUNT 20 ANY WITHDIST WITHCOORD"),
        format!("GEOSEARCHSTORE d g FROMMEMBER m{from} BYBOX {width} {height} mi"),
        "ZRANGE d 0 5 WITHSCORES".into(),
        format!("GEORADIUS g {center} {radius} km COUNT 1 DESC STOREDIST d"),
        "ZMSCORE d m0 m1".into(),
        format!("GEODIST g m{from} m{to} ft"),
        format!("GEOHASH g m{from}"),
    ]
}

/// The words of a reply. Redis 7.0 prints more digits than a number has.
fn words(reply: &str) -> Vec<String> {
    let word = |word: &str| word.parse::<f64>().map_or_else(|_| word.into(), |number| format!("{number:.9}"));
    reply
        .split_inclusive(['[', ']', ',', ' '])
        .flat_map(|it| it.split_terminator([']', ',', ' ']))
        .map(word)
        .collect()
}

#[tokio::test]
async fn random_searches_find_what_redis_finds() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let [mut theirs, mut ours] = [RawClient::connect(redis).await, front_end.select(0).await];
    let random = &mut StdRng::seed_from_u64(1);
    let mut commands = Vec::from_iter(ODD_COMMANDS.split('|').map(String::from));
    for first in (0..1_500).step_by(100) {
        let places =
            Vec::from_iter((first..first + 100).map(|number| format!("{} m{number}", place(random))));
        commands.push(format!("GEOADD g {}", places.join(" ")));
    }
    commands.extend((0..300).flat_map(|_| random_commands(random)));
    let mut differences = Vec::new();
    for command in commands {
        let [theirs, ours] = [theirs.ask(&command).await, ours.ask(&command).await];
        if words(&theirs) != words(&ours) {
            differences.push(format!("{command:.200}\n  Redis: {theirs:.200}\n  DKVS:  {ours:.200}"));
        }
    }
    assert!(differences.is_empty(), "{} differ:\n{:.5000}", differences.len(), differences.join("\n"));
}
