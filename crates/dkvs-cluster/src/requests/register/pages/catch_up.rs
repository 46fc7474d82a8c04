//! Brings this server up to a register's newest tree, while changes continue.
//!
//! An acceptor that lacks the *base* of a proposal, the tree that it builds on, *pulls* that base: it copies the
//! missing pages from other owners. Meanwhile it joins the following proposals into one [`Backlog`]: their leaves go to
//! the disk, and the inner pages that the newest proposal reaches stay in memory. When the base is whole, the acceptor
//! handles that proposal like any late message. So one pull is enough, however fast the changes come. A proposal that
//! does not continue the backlog begins a new one, which costs another pull.
//!
//! A proposer that lacks the newest tree pulls it too. If that takes long, it lets the next owner propose for the whole
//! *group*, the registers that have the same owners.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::tree::PageMap;
use dkvs_core::ring::groups::{Group, GroupId};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Permit;
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::message::pages::Delta;
use dkvs_proto::message::register::Purpose;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::page::{PageId, reachable, total_len};
use dkvs_proto::register::Accepted;
use dkvs_replica::ReplicaError;
use dkvs_replica::registers::Pin;
use dkvs_replica::throttle::Pace;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::requests::register::Registers;

/// The most registers that may catch up at a time. Anti-entropy retries the others later.
pub(in crate::requests::register) const CATCH_UPS_MAX: usize = 128;

/// A backlog drops its replaced pages when it has doubled in size, and has at least this many bytes.
const PRUNE_LEN_MIN: usize = 256 << 10;

/// A proposer yields its group to the next owner while a catch-up in that group is older than this.
const YIELD_AFTER: Duration = Duration::from_millis(100);

/// The server's health shows a catch-up that is older than this.
const LONG: Duration = Duration::from_secs(1);

/// The catch-ups under way.
pub(in crate::requests::register) struct CatchUps {
    by_name: RefCell<BTreeMap<Bytes, Rc<CatchUp>>>,
    pub(super) pace: Pace,
}

struct CatchUp {
    group: GroupId,
    began: Instant,
    backlog: RefCell<Option<Backlog>>,
    /// The tree that this server's proposer waits for.
    wanted: Cell<Option<PageId>>,
    /// The last wanted tree that could not be pulled.
    failed: Cell<Option<PageId>>,
    ended: CancellationToken,
}

/// A chain of proposals that build on each other, coalesced into one.
struct Backlog {
    /// The pin that keeps the sweep from deleting the base tree of the first proposal, and the leaves of all proposals.
    base: Rc<Pin>,
    inner_pages: PageMap,
    permit: Permit,
    pruned_len: usize,
    newest: Deferred,
}

/// A proposal that this server has answered with `Behind`.
pub(in crate::requests::register) struct Deferred {
    pub(in crate::requests::register) purpose: Option<Purpose>,
    pub(in crate::requests::register) state: Accepted,
    pub(in crate::requests::register) root: PageId,
}

impl CatchUps {
    pub(in crate::requests::register) fn new(bytes_per_s_max: u64) -> Self {
        Self { by_name: RefCell::default(), pace: Pace::new(bytes_per_s_max) }
    }

    /// The bytes of inner pages that each pull may gather. The ids and pins of their children take twice as much again.
    pub(super) fn gathered_len_max(&self) -> usize {
        memory::share(Share::Backlog) / self.by_name.borrow().len().max(1)
    }
}

impl Registers {
    /// Defers a proposal whose pages this server lacks, and starts pulling them.
    pub(in crate::requests::register) fn defer(
        self: &Rc<Self>,
        name: &Bytes,
        proposal: Deferred,
        delta: Option<&Delta>,
    ) {
        let Some(catch_up) = self.catch_up(name) else { return };
        let mut backlog = catch_up.backlog.borrow_mut();
        let ballot = proposal.state.head().ballot;
        if backlog.as_ref().is_none_or(|backlog| backlog.newest.state.head().ballot < ballot) {
            *backlog = self.extend(name, backlog.take(), proposal, delta);
        }
    }

    /// Pulls a tree for this server's proposer, and waits a moment. Returns `false` if the pull has failed.
    pub(in crate::requests::register) async fn await_tree(
        self: &Rc<Self>,
        name: &Bytes,
        root: PageId,
    ) -> bool {
        let Some(catch_up) = self.catch_up(name) else {
            // Too many catch-ups are under way. That is no failure, so the caller tries again.
            tokio::time::sleep(YIELD_AFTER).await;
            return true;
        };
        catch_up.wanted.set(Some(root));
        let _ = timeout(YIELD_AFTER, catch_up.ended.cancelled()).await;
        catch_up.failed.get() != Some(root)
    }

    /// Whether another owner should propose for this group. All keys of the group move together, because an acceptor
    /// has one promise for all of them. `passed_over` lists the owners that the client has already tried.
    pub(in crate::requests::register) fn should_yield(
        &self,
        group: &Group,
        passed_over: &[ServerIndex],
    ) -> bool {
        let peers = &self.owners.peers;
        let is_slow =
            |catch_up: &Rc<CatchUp>| catch_up.group == group.id && catch_up.began.elapsed() >= YIELD_AFTER;
        let may_propose =
            |owner: &ServerIndex| *owner != peers.me && peers.is_up(*owner) && !passed_over.contains(owner);
        self.catch_ups.by_name.borrow().values().any(is_slow) && group.owners.iter().any(may_propose)
    }

    /// Whether this server has been pulling a collection for long.
    pub(super) fn is_catching_up(&self) -> bool {
        self.catch_ups.by_name.borrow().values().any(|catch_up| catch_up.began.elapsed() >= LONG)
    }

    /// Adds a proposal to the backlog, or starts a new backlog if it does not build on the last one. Returns `None` if
    /// a limit or the disk does not allow that.
    fn extend(
        &self,
        name: &Bytes,
        backlog: Option<Backlog>,
        newest: Deferred,
        delta: Option<&Delta>,
    ) -> Option<Backlog> {
        let replica = &self.owners.replica;
        let base = delta.and_then(|delta| delta.base).unwrap_or(newest.root);
        let mut backlog = match backlog.filter(|backlog| backlog.newest.root == base) {
            Some(backlog) => Backlog { newest, ..backlog },
            None => Backlog {
                base: replica.pin(name, base).ok()?,
                inner_pages: PageMap::new(),
                permit: self.metrics.backlog_bytes.empty_permit(),
                pruned_len: 0,
                newest,
            },
        };
        let pages = delta.into_iter().flat_map(|delta| &delta.pages).cloned();
        let (leaves, inner): (Vec<_>, Vec<_>) = pages.partition(|page| page.children().next().is_none());
        if !leaves.is_empty() {
            replica.store_pages(&backlog.base, &leaves, Cause::Background).ok()?;
        }
        let mut added_len = total_len(&inner);
        backlog.inner_pages.extend(inner.into_iter().map(|page| (page.id(), page)));
        if backlog.permit.amount() > PRUNE_LEN_MIN.max(2 * backlog.pruned_len) {
            let kept = reachable(backlog.newest.root, &mut backlog.inner_pages);
            added_len = total_len(&kept);
            backlog.inner_pages = kept.into_iter().map(|page| (page.id(), page)).collect();
            backlog.pruned_len = added_len;
            backlog.permit.release();
        }
        if !backlog.permit.try_grow(added_len) {
            return None;
        }
        Some(backlog)
    }

    /// The register's catch-up, which is begun if there is none. `None` if there are too many.
    fn catch_up(self: &Rc<Self>, name: &Bytes) -> Option<Rc<CatchUp>> {
        let mut by_name = self.catch_ups.by_name.borrow_mut();
        if let Some(catch_up) = by_name.get(name) {
            return Some(catch_up.clone());
        }
        let permit = self.metrics.catch_ups.try_take(1)?;
        let catch_up = Rc::new(CatchUp {
            group: self.group(name).id,
            began: Instant::now(),
            backlog: RefCell::default(),
            wanted: Cell::new(None),
            failed: Cell::new(None),
            ended: CancellationToken::new(),
        });
        by_name.insert(name.clone(), catch_up.clone());
        self.spawn(self.clone().run_catch_up(name.clone(), catch_up.clone(), permit));
        Some(catch_up)
    }

    async fn run_catch_up(self: Rc<Self>, name: Bytes, catch_up: Rc<CatchUp>, _permit: Permit) {
        let peers = &self.owners.peers;
        // If the other owners that are up are no quorum, clients wait for this server. Its pull is then not throttled.
        let is_needed = || !self.group(&name).is_quorum(|owner| owner != peers.me && peers.is_up(owner));
        loop {
            let base = catch_up.backlog.borrow().as_ref().map(|backlog| backlog.base.clone());
            if let Some(root) = catch_up.wanted.get() {
                let pull = async { self.pull(&*self.owners.replica.pin(&name, root)?, is_needed).await };
                let has_failed = pull.await.is_err();
                catch_up.failed.set(if has_failed { Some(root) } else { None });
                catch_up.wanted.set(catch_up.wanted.get().filter(|wanted| *wanted != root));
            } else if let Some(base) = base {
                let pull = async {
                    self.pull(&base, is_needed).await?;
                    self.owners.replica.load_register(&name).await?;
                    self.check().map_err(ReplicaError::Refused)
                };
                let pulled =
                    pull.await.inspect_err(|error| tracing::debug!(%error, "cannot pull a collection now"));
                // A backlog that has begun anew during the pull has another base, and stays for the next pull.
                let backlog =
                    catch_up.backlog.borrow_mut().take_if(|backlog| Rc::ptr_eq(&backlog.base, &base));
                if let (Ok(()), Some(backlog)) = (pulled, backlog) {
                    self.accept_backlog(catch_up.group, backlog);
                }
            } else {
                break;
            }
        }
        self.catch_ups.by_name.borrow_mut().remove(&name);
        catch_up.ended.cancel();
    }

    fn accept_backlog(&self, group: GroupId, Backlog { base, mut inner_pages, newest, .. }: Backlog) {
        let delta = Delta { base: Some(base.root()), pages: reachable(newest.root, &mut inner_pages) };
        // A proposer that still waits for this vote asks again.
        let _ =
            self.owners.replica.accept_with(newest.purpose, group, base.name(), &newest.state, Some(&delta));
    }
}
