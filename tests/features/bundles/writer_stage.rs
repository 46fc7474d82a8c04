//! What the stories about the writer share: three servers, each with a front end, and the ways in which they fail.

use std::future::ready;
use std::time::Duration;

use dkvs::Client;
use dkvs_cluster::ServerConfig;
use dkvs_commands::Command;
use dkvs_commands::transaction::{WriterHeader, claim};
use dkvs_redis::{Address, Config};
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::stage::{Stage, layout, name, play_with};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Enough time for front ends to meet, or to agree on a new writer.
pub(super) const A_WHILE: Duration = Duration::from_secs(3);

pub(super) const SEATS: [Seat; 3] = [Seat::Writer, Seat::Origin, Seat::Third];

const SERVERS: &str = "ABC";

/// The stored number of database 0.
const BUNDLE: u8 = 32;

/// The usual latency, but a cut also stalls the open TCP connections.
const WHOLE: Link = Link::Far(Duration::from_millis(1));

/// A server, named by its part at the start of a story. They are the bundle's owners in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seat {
    Writer,
    Origin,
    Third,
}

pub(super) struct Scene<'a> {
    stage: &'a Stage,
    client: Client,
    servers: Vec<char>,
    front_ends: Vec<Redis>,
}

/// Plays a story in which [`Seat::Writer`] has claimed database 0, by setting the key `opened`.
pub(super) fn play(story: impl AsyncFnOnce(&Scene<'_>)) {
    play_unclaimed(async |scene| {
        assert_eq!(scene.run(Seat::Writer, "SET opened 1").await, "+OK");
        story(scene).await;
    });
}

pub(super) fn play_unclaimed(story: impl AsyncFnOnce(&Scene<'_>)) {
    let settings = |config: &mut ServerConfig| {
        config.has_old_numbers = false;
        give_inbox(config);
    };
    play_with(layout(3, SERVERS), settings, async |stage| {
        let client = stage.register_client();
        let mut scene = Scene { stage, client, servers: SERVERS.chars().collect(), front_ends: Vec::new() };
        scene.heal();
        sleep(A_WHILE).await;
        scene.client.refresh().await.unwrap();
        scene.servers = bundle_owners(&scene.client, BUNDLE).chars().collect();
        for seat in SEATS {
            let announce = Some(Address { host: format!("{seat:?}"), port: 6_379 });
            let config = Config { announce, ..Config::default() };
            let front_end = Redis::with_inbox_and(stage, scene.server(seat), config).await;
            scene.front_ends.push(front_end);
        }
        sleep(A_WHILE).await;
        story(&scene).await;
    });
}

impl Scene<'_> {
    pub(super) fn connect(&self, seat: Seat) -> Redis {
        self.front_ends[seat as usize].another()
    }

    /// Like [`Redis::run`], on a new connection.
    pub(super) async fn run(&self, seat: Seat, commands: &str) -> String {
        self.connect(seat).run(commands).await
    }

    pub(super) async fn version(&self) -> u64 {
        self.client.driver().bundle(BUNDLE).open().await.unwrap().version
    }

    pub(super) async fn header(&self) -> WriterHeader {
        let bundle = self.client.driver().bundle(BUNDLE);
        // The first read may go to a server that is cut off.
        let opened = match bundle.open().await {
            Ok(opened) => Ok(opened),
            Err(_) => bundle.open().await,
        };
        opened.unwrap().writer().await.unwrap().unwrap()
    }

    /// The seat that the header names.
    pub(super) async fn writer(&self) -> Seat {
        let server = self.header().await.server;
        SEATS.into_iter().find(|seat| name(self.server(*seat)).to_string() == server).unwrap()
    }

    /// The number of sessions that a new writer would inherit. The claim is never committed.
    pub(super) async fn session_count(&self) -> usize {
        let header = self.header().await;
        let mut opened = self.client.driver().bundle(BUNDLE).open().await.unwrap();
        let bundle = opened.slot.value.clone();
        let claimed = opened.reader.run(|pages| ready(claim(bundle.as_ref(), &header, &pages))).await;
        claimed.unwrap().unwrap().sessions.len()
    }

    /// Removes the bundle with its header and its sessions, as a restore does.
    pub(super) async fn replace_bundle(&self) {
        self.client.driver().bundle(BUNDLE).run(&Command::DELETE).await.unwrap();
    }

    /// Cuts all links between two processes.
    pub(super) fn cut(&self, one: Seat, other: Seat) {
        self.link(one, other, Link::Cut);
    }

    pub(super) fn isolate(&self, seat: Seat) {
        SEATS.into_iter().filter(|other| *other != seat).for_each(|other| self.cut(seat, other));
    }

    pub(super) fn heal(&self) {
        for one in SEATS {
            SEATS.into_iter().filter(|other| *other != one).for_each(|other| self.link(one, other, WHOLE));
        }
    }

    /// Ends a process. Some tasks of its front end outlive it, so they lose their links.
    pub(super) fn kill(&self, seat: Seat) {
        let server = self.server(seat);
        self.stage.link(server.to_ascii_lowercase(), SERVERS, Link::Cut);
        self.connect(seat).kill();
        self.stage.kill(server);
    }

    /// Kills the first writer, and waits until the others have a new one.
    pub(super) async fn begin_new_term(&self) {
        self.kill(Seat::Writer);
        assert_eq!(self.run(Seat::Third, "SET opened 2").await, "+OK");
        sleep(A_WHILE).await;
        assert_ne!(self.writer().await, Seat::Writer);
    }

    fn link(&self, one: Seat, other: Seat, link: Link) {
        let others = String::from_iter(self.ports(other));
        self.ports(one).into_iter().for_each(|port| self.stage.link(port, &others, link));
    }

    /// The letters of a process: its server, and the client of its front end.
    fn ports(&self, seat: Seat) -> [char; 2] {
        let server = self.server(seat);
        [server, server.to_ascii_lowercase()]
    }

    fn server(&self, seat: Seat) -> char {
        self.servers[seat as usize]
    }
}
