//! The client during membership changes, against fake servers that answer from a view that the test sets.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use dkvs::cluster::{self, Layout, MemberState, View};
use dkvs::{Bytes, Client, ClientConfig, Error, Ring, ServerName, Socket, servers};
use dkvs_core::merkle::EntryHash;
use dkvs_net::{Arrived, EndpointConfig, Port, Responder, Server, Service};
use dkvs_proto::message::admin::ScopedDefaults;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, ClusterReport, RingReport};
use dkvs_proto::message::client::{
    ClientAnswer, ClientRequest, Failure, Get, GetDone, OwnCopy, Put, PutDone, Read, Token,
};
use dkvs_proto::message::{Answer, Refusal, Request};
use futures::future::join_all;
use tokio::task::{LocalSet, spawn_local};

/// Far more than any test needs, so that none fails on a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// All servers, by port.
#[derive(Default)]
struct World {
    views: BTreeMap<u16, View>,
    /// Servers without any data.
    empty: BTreeSet<u16>,
    /// All requests, and whether the server was in the client's view.
    heard: Vec<(u16, Request, bool)>,
    /// After this many refusals, all servers install the latest view.
    refusals_left: Option<usize>,
    /// Whether the answer to the next change is lost.
    loses_answer: bool,
}

struct Fake {
    port: u16,
    world: Rc<RefCell<World>>,
}

impl Service for Fake {
    fn handle(self: &Rc<Self>, Arrived { request, .. }: Arrived, reply: Responder) {
        if let Some(answer) = self.world.borrow_mut().answer(self.port, request) {
            reply.send(&answer);
        }
    }
}

impl World {
    /// Installs `view` on all servers.
    fn enter(&mut self, view: &View) {
        self.views.values_mut().for_each(|own| own.clone_from(view));
    }

    /// `None` if the answer is lost.
    fn answer(&mut self, port: u16, request: Request) -> Option<Answer> {
        let view = self.views[&port].clone();
        let own = Ring::of(&view).unwrap().id();
        let asked_for = match &request {
            Request::Client(ClientRequest::Read(Read { ring, .. })) => *ring,
            Request::Client(ClientRequest::Put(Put { ring, .. }, _)) => *ring,
            Request::Client(ClientRequest::Get(Get { ring, .. }, _)) => *ring,
            _ => own,
        };
        // On a slow machine the client measures its distance.
        if !matches!(&request, Request::Client(ClientRequest::ReadMany(probe)) if probe.keys.is_empty()) {
            self.heard.push((port, request.clone(), asked_for == own));
        }
        if asked_for != own {
            if let Some(left) = &mut self.refusals_left {
                *left -= 1;
                if *left == 0 {
                    let latest = self.views.values().max_by_key(|view| view.epoch).unwrap().clone();
                    self.enter(&latest);
                    self.refusals_left = None;
                }
            }
            let refusal = Refusal::WrongRing { ring: own };
            return Some(Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal))));
        }
        Some(match request {
            Request::Client(request) => Answer::Client(self.answer_client(port, &request)),
            Request::Admin(request) => Answer::Admin(self.answer_admin(&view, request)?),
            Request::Replica(request) => panic!("{request:?}"),
        })
    }

    fn answer_client(&self, port: u16, request: &ClientRequest) -> ClientAnswer {
        let (stand_ins, values) = (Vec::new(), Vec::new());
        let fingerprint = EntryHash::from_bytes([u8::from(!self.empty.contains(&port)); 16]);
        let copy = OwnCopy { fingerprint, has_dropped: false, values: Vec::new(), context: None };
        match request {
            ClientRequest::Read(_) => ClientAnswer::Copy(copy),
            ClientRequest::ReadMany(read) => ClientAnswer::Copies(vec![Some(copy); read.keys.len()]),
            ClientRequest::Get(..) => {
                ClientAnswer::Get(GetDone { values, context: None, answered: Vec::new(), stand_ins })
            }
            ClientRequest::Put(..) => {
                ClientAnswer::Put(PutDone { acked: Vec::new(), context: Token(Bytes::new()), stand_ins })
            }
            ClientRequest::List(..)
            | ClientRequest::ReadRegisters(_)
            | ClientRequest::Barrier(_)
            | ClientRequest::Propose(_)
            | ClientRequest::FrontEnd(_)
            | ClientRequest::Watch(_)
            | ClientRequest::CheckContext { .. }
            | ClientRequest::ReadRange(_)
            | ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(..)
            | ClientRequest::OutcomesSoFar(_)
            | ClientRequest::LargestCollections
            | ClientRequest::Edit(_)
            | ClientRequest::ReadRun(_)
            | ClientRequest::WriteRun(_) => panic!("{request:?}"),
        }
    }

    fn answer_admin(&mut self, view: &View, request: AdminRequest) -> Option<AdminAnswer> {
        Some(match request {
            AdminRequest::Ring => AdminAnswer::Ring(
                RingReport { view: view.into(), r: 2, w: 2, sloppy: false },
                ScopedDefaults { scope: Default::default(), quorum: [3, 2, 2] },
            ),
            AdminRequest::Cluster => {
                let state = MemberState::Follows { is_done: false, left: 7 };
                let members = view.servers().unwrap().iter().map(|_| state.clone()).collect();
                AdminAnswer::Cluster(ClusterReport { view: view.into(), members })
            }
            AdminRequest::Change(change) if change.epoch != view.epoch => {
                let reason = format!("epoch is {}, and you have seen {}", view.epoch, change.epoch);
                AdminAnswer::Refused(Refusal::Invalid(reason))
            }
            AdminRequest::Change(change) => {
                let goal = Layout::try_from(&change.goal.unwrap()).unwrap();
                let next = view.changed(goal, &BTreeSet::new(), view.disks.clone()).unwrap();
                self.enter(&next);
                if std::mem::take(&mut self.loses_answer) {
                    return None;
                }
                AdminAnswer::Changed { epoch: next.epoch }
            }
            other => panic!("{other:?}"),
        })
    }

    /// The operations that servers have accepted.
    fn taken(&self) -> Vec<(u16, &ClientRequest)> {
        let mut all = Vec::new();
        for (port, request, is_taken) in &self.heard {
            if let (Request::Client(request), true) = (request, is_taken) {
                all.push((*port, request));
            }
        }
        all
    }
}

/// Starts five servers. The first view has the first three.
fn start() -> (Rc<RefCell<World>>, Vec<u16>, View) {
    let world = Rc::new(RefCell::new(World::default()));
    let sockets: Vec<Port> = (0..5).map(|_| Port::bind("127.0.0.1:0".parse().unwrap()).unwrap()).collect();
    let mut ports: Vec<u16> = sockets.iter().map(|socket| socket.local_addr().port()).collect();
    ports.sort_unstable();
    let view = View::first(layout(&ports[..3]));
    for socket in sockets {
        let port = socket.local_addr().port();
        world.borrow_mut().views.insert(port, view.clone());
        let fake = Fake { port, world: world.clone() };
        let server = Server::new(socket, EndpointConfig::default(), rand::random(), |_| Rc::new(fake));
        spawn_local(async move { server.run().await });
    }
    (world, ports, view)
}

fn layout(ports: &[u16]) -> Layout {
    let text: String = ports.iter().map(|port| format!("127.0.0.1 {port} 8\n")).collect();
    Layout::new(servers::parse(&text, "test").unwrap())
}

fn change(view: &View, goal: Layout) -> View {
    view.changed(goal, &BTreeSet::new(), view.disks.clone()).unwrap()
}

async fn client(view: &View) -> Client {
    let config = ClientConfig { timeout: TIMEOUT, ..ClientConfig::default() };
    Client::with_servers(view.old.servers.clone(), config).await.unwrap()
}

async fn with_servers(test: impl AsyncFnOnce(Rc<RefCell<World>>, Vec<u16>, View)) {
    let test = async {
        let (world, ports, view) = start();
        test(world, ports, view).await;
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn an_operation_is_repeated_on_the_new_ring_under_its_old_name() {
    with_servers(async |world, ports, first| {
        let client = client(&first).await;
        let now = change(&first, layout(&ports[..4])).finished().unwrap();
        world.borrow_mut().enter(&now);
        client.put("k", "v").await.unwrap();
        assert_eq!(client.ring().id(), Ring::of(&now).unwrap().id());
        client.get("k").await.unwrap();

        let world = world.borrow();
        let name = |request: &Request| match request {
            Request::Client(ClientRequest::Put(put, _)) => Some(put.op),
            _ => None,
        };
        let names: BTreeSet<_> = world.heard.iter().filter_map(|(_, request, _)| name(request)).collect();
        assert_eq!(names.len(), 1, "the put keeps its name");
        let puts = world.taken().into_iter().filter(|(_, request)| matches!(request, ClientRequest::Put(..)));
        assert_eq!(puts.count(), 1, "one server takes it");
    })
    .await;
}

#[tokio::test]
async fn a_client_waits_for_servers_that_are_behind() {
    with_servers(async |world, ports, first| {
        let now = change(&first, cluster::copies(&first.old, 2)).finished().unwrap();
        world.borrow_mut().views.insert(ports[0], now.clone());
        world.borrow_mut().refusals_left = Some(5);
        let client = client(&first).await;
        client.refresh().await.unwrap();
        client.get("k").n(3).r(3).await.unwrap();
        client.put("k", "v").await.unwrap();
        assert_eq!(client.ring().id(), Ring::of(&now).unwrap().id());
        assert_eq!(client.quorum(None, None, None).unwrap().n(), 2, "the cluster's number of copies");
    })
    .await;
}

#[tokio::test]
async fn the_servers_of_another_cluster_are_an_error_at_once() {
    with_servers(async |_, _, first| {
        let name = first.old.servers.iter().next().unwrap().name.clone();
        let other = cluster::weight(&first.old, &name, 9).unwrap();
        let client = client(&View::first(other)).await;
        let begun = Instant::now();
        assert!(matches!(client.get("k").await, Err(Error::WrongRing { .. })));
        assert!(matches!(client.put("k", "v").await, Err(Error::WrongRing { .. })));
        assert!(begun.elapsed() < TIMEOUT / 2, "{:?}", begun.elapsed());
    })
    .await;
}

#[tokio::test]
async fn operations_that_fail_together_ask_once() {
    with_servers(async |world, ports, first| {
        let client = client(&first).await;
        let now = change(&first, layout(&ports[..4])).finished().unwrap();
        world.borrow_mut().enter(&now);
        let gets = (0..200).map(|number| client.get(format!("k{number}")).into_future());
        assert!(join_all(gets).await.iter().all(Result::is_ok));
        let is_question = |request: &Request| matches!(request, Request::Admin(AdminRequest::Ring));
        let asked = world.borrow().heard.iter().filter(|(_, request, _)| is_question(request)).count();
        // On a slow machine the request may be retransmitted.
        assert!((1..20).contains(&asked), "{asked} questions");
    })
    .await;
}

#[tokio::test]
async fn reads_ask_the_owners_that_stay_while_one_is_replaced() {
    with_servers(async |world, ports, first| {
        let [a, b, _, d, e] = ports[..] else { panic!("five servers") };
        let client = client(&first).await;
        let one = change(&first, layout(&[a, b, d]));
        world.borrow_mut().enter(&one);
        world.borrow_mut().empty = BTreeSet::from([d, e]);
        client.refresh().await.unwrap();
        for number in 0..20 {
            client.get(format!("k{number}")).await.unwrap();
        }
        let stay = BTreeSet::from([a, b]);
        let asked: BTreeSet<u16> = world.borrow().taken().iter().map(|(port, _)| *port).collect();
        assert_eq!(asked, stay);
        assert!(world.borrow().taken().iter().all(|(_, request)| matches!(request, ClientRequest::Read(_))));

        // A joining server that has not got the key yet is needed now, so a server coordinates.
        let two = change(&one, layout(&[a, d, e]));
        world.borrow_mut().enter(&two);
        client.refresh().await.unwrap();
        world.borrow_mut().heard.clear();
        client.get("k").await.unwrap();
        client.get("k").n(3).r(2).await.unwrap();
        client.put("k", "v").await.unwrap();
        client.put("k", "v").n(3).w(3).await.unwrap();
        let world = world.borrow();
        let numbers = |(port, request): (u16, &ClientRequest)| match request {
            ClientRequest::Get(get, _) => Some((port, get.n, get.r)),
            ClientRequest::Put(put, _) => Some((port, put.n, put.w)),
            _ => None,
        };
        let numbers: Vec<_> = world.taken().into_iter().filter_map(numbers).collect();
        assert_eq!(numbers, [(a, 0, 0), (a, 3, 2), (a, 0, 0), (a, 3, 3)], "the one that stays coordinates");
    })
    .await;
}

#[tokio::test]
async fn a_change_whose_answer_was_lost_is_found_again() {
    with_servers(async |world, ports, first| {
        let client = client(&first).await;
        let fourth: ServerName = format!("127.0.0.1:{}", ports[3]).parse().unwrap();
        let goal = cluster::add(&first.old, fourth, None, None).unwrap();
        world.borrow_mut().loses_answer = true;
        let lost = BTreeSet::new();
        assert_eq!(client.change(0, Some(goal.clone()), &lost).await.unwrap(), 1);
        let status = client.cluster().await.unwrap();
        assert_eq!((status.view.new, status.members.len()), (Some(goal), 4));

        let other = cluster::copies(&first.old, 1);
        let error = client.change(0, Some(other), &lost).await.unwrap_err();
        assert!(error.to_string().ends_with("refused: epoch is 1, and you have seen 0"), "{error}");
    })
    .await;
}
