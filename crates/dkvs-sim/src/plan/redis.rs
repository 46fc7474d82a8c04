//! The Redis front ends of a run, and the habits of their clients.
//!
//! Races between clients need many calls within a fault, and calls cost time. So the clients are nearly idle, except in
//! two short *rushes*: one in the chaos, and one after it.

use std::ops::Range;
use std::time::Duration;

use dkvs_commands::tree::{PageLimits, StepLimits};
use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{LOW_NUMBERS, number_of_stored};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{KEY_PREFIX, Plan};
use crate::history::redis::KeyUse;
use crate::history::registers::Name;
use crate::host::Host;
use crate::seed::{self, pick};

/// The namespace of Redis clients. The library's clients have others.
pub(crate) const DB: u8 = 2;

/// The bundles that are never closed. They are stored under their own numbers.
const COMMON_BUNDLES: Range<u8> = 16..32;

/// Part of the runs with a bundle in which it is one of the databases 0 to 15, if those are open.
const LOW_BUNDLES: f64 = 0.3;

/// Part of the runs with quorum keys that have Redis clients. All runs with registers alone have them.
const RUNS: f64 = 0.3;

/// Part of these runs with a [slow timekeeper](RedisPlan::slow_timekeeper).
const SLOW_TIMEKEEPERS: f64 = 0.1;

/// The keys of such a run. With so many, each server is likely to be the proposer of one.
const LOCKS: usize = 8;

/// Many connections with long pauses, so that new calls arrive at a front end while a fault holds up earlier ones.
const CONNECTIONS: u16 = 12;

/// Part of the runs with a bank that fill their bundle, and part of those that flush it.
const FILLED_BUNDLES: f64 = 0.4;
const FLUSHED_BUNDLES: f64 = 0.3;

/// Part of the runs with a bank and without a lock in which the bundle is a cache.
const EVICTING_BUNDLES: f64 = 0.25;

/// Part of the runs with a bank that have a client with a cache.
const CACHED_BUNDLES: f64 = 0.6;

/// Part of the runs with a bundle whose second rush aims its faults at the writer and its origins.
const STRUCK_WRITERS: f64 = 0.5;

/// Part of the runs with a bank that have a [single cut](RedisPlan::has_single_cut), if they are small and plain enough.
const SINGLE_CUTS: f64 = 0.3;
const SINGLE_CUT_SERVERS_MAX: u16 = 5;

/// The capacity of a bundle that is filled. The bank alone takes a small part of it.
const SMALL_BUNDLE_LEN: usize = 8 << 10;

/// Part of the runs with tiny pages in which most scripts and transactions are long steps.
const LONG_STEPS: f64 = 0.3;

/// Such a step takes a round trip for each page or two, so its clients pause this many times longer.
const LONG_STEP_SLOWDOWN: u32 = 6;

/// Part of the runs in which some clients have a short timeout.
const IMPATIENT_RUNS: f64 = 0.3;

/// Part of the other runs in which no client has a timeout.
const PATIENT_RUNS: f64 = 0.5;

/// The ways to send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One command.
    Plain,
    /// `BLPOP`, which takes the place of a plain pop in runs with watches, `BLMOVE`, or a read with `BLOCK`.
    Blocking,
    /// A script.
    Script,
    /// A script that also calls `TIME`.
    TimedScript,
    /// `MULTI` with two commands.
    Multi,
    /// `WATCH`, a read, and `MULTI`. Only appends have this form; other requests become plain.
    Watch,
}

/// The type that holds the tokens of a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// They follow each other.
    #[default]
    String,
    /// Each is an element.
    List,
    /// Each is a field.
    Hash,
    /// Each is a member, whose score is its place.
    SortedSet,
}

/// The Redis side of a run. By default there is none.
#[derive(Clone, Debug, Default)]
pub struct RedisPlan {
    /// The servers that have a front end.
    pub front_ends: Vec<Host>,
    /// The keys. They have the names of quorum keys, so the faults of a key's owners hit them too.
    pub keys: Vec<(Name, KeyUse)>,
    /// Connections of each machine with clients.
    pub connections_per_host: u16,
    /// The forms of requests. Frequent ones are listed several times.
    pub forms: Vec<Form>,
    /// Whether clients of the first front end neither append nor push. Its transactions then mostly change nothing, so
    /// no write checks what they have read.
    pub has_consumers: bool,
    /// The most requests in a pipeline.
    pub pipeline_max: usize,
    /// The start of the first rush.
    pub first_rush: Duration,
    /// The duration of a rush.
    pub rush: Duration,
    /// Mean pause of a client in a rush.
    pub think: Duration,
    /// The longest time to live of a lock.
    pub ttl_max: Duration,
    /// The longest time that a script takes.
    pub work_time_max: Duration,
    /// A server whose clock is a little behind, and which dies while scripts take the first locks of the second rush.
    /// Their expiries then come from one clock, and end by another.
    pub slow_timekeeper: Option<Host>,
    /// The type of journals.
    pub shape: Shape,
    /// Set in runs with collections, a bundle or a stream.
    pub page_limits: Option<PageLimits>,
    /// Set in some of those. A few commands then make a long step, which keeps a few pages and keys at most.
    pub step_limits: Option<StepLimits>,
    /// The register that holds all keys, in runs with a bundle.
    pub bundle: Option<Name>,
    /// Whether the faults of the second rush follow the bundle's writer.
    pub strikes_writers: bool,
    /// Whether the last fault is one cut link between the writer and an origin. All servers then have a front end, since
    /// a detour needs one.
    pub has_single_cut: bool,
    /// Whether the bundle is small, and clients fill it with keys that expire.
    pub fills: bool,
    /// Whether clients flush the bundle. They then use only the bank.
    pub flushes: bool,
    /// Whether a further client caches the bank's keys, and listens for expiries.
    pub has_caching_client: bool,
    /// Set if the bundle is a cache.
    pub eviction: Option<Eviction>,
    /// The timeout of some connections during the faults, after which they send their pops again. The front ends of
    /// such a run reach each other, and its last client sends a write again and again.
    pub short_timeout: Option<Duration>,
    /// Whether clients wait for each reply for as long as their front end lives. No timeout then excuses a lost pop.
    pub is_patient: bool,
}

impl RedisPlan {
    /// Draws the Redis side that fits the rest of a plan.
    pub(super) fn of(plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "redis", 0);
        if !random.random_bool(RUNS) && !plan.registers.is_alone {
            return Self::default();
        }
        let mut front_ends: Vec<Host> = (0..usize::from(plan.servers)).collect();
        front_ends.shuffle(random);
        front_ends.truncate(*pick(&[2, 2, 3], random));
        let keys = (0..*pick(&[1, 1, 2, 3], random))
            .map(|number| (name(number), *pick(&[KeyUse::Journal, KeyUse::Queue, KeyUse::Lock], random)))
            .collect();
        let mut forms = vec![*pick(&[Form::Script, Form::TimedScript, Form::Multi], random)];
        for form in [Form::Plain, Form::Script, Form::TimedScript, Form::Multi, Form::Watch] {
            forms.extend(std::iter::repeat_n(form, *pick(&[0, 1, 1, 3], random)));
        }
        // On a slow network, a rush needs longer for as many calls.
        let think = Duration::from_millis(200) + 2 * plan.latency.1;
        let impatience = &mut seed::random(plan.seed, "impatience", 0);
        let short_timeout = Duration::from_millis(impatience.random_range(100..600));
        let is_impatient = impatience.random_bool(IMPATIENT_RUNS);
        let redis = Self {
            short_timeout: is_impatient.then_some(short_timeout),
            is_patient: !is_impatient && impatience.random_bool(PATIENT_RUNS),
            strikes_writers: seed::random(plan.seed, "struck writers", 0).random_bool(STRUCK_WRITERS),
            front_ends,
            keys,
            connections_per_host: CONNECTIONS.div_ceil(plan.client_hosts),
            forms,
            has_consumers: random.random_bool(0.6),
            pipeline_max: *pick(&[1, 2, 5], random),
            first_rush: plan.chaos.mul_f64(random.random_range(0.1..0.9)),
            rush: think * 10,
            think,
            ttl_max: think * *pick(&[1, 4], random),
            work_time_max: Duration::from_millis(*pick(&[0, 0, 5, 150], random)),
            ..Self::default()
        };
        let without_front_end = (0..usize::from(plan.servers)).find(|host| !redis.front_ends.contains(host));
        match without_front_end {
            Some(server) if random.random_bool(SLOW_TIMEKEEPERS) => redis.with_slow_timekeeper(server),
            Some(_) | None => redis,
        }
    }

    /// All keys become collections or long strings, which get pages at once or after a few elements.
    pub(super) fn with_collections(self, plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "collections", 0);
        let keys = (0..*pick(&[1, 2], random))
            .map(|number| (name(number), *pick(&[KeyUse::Journal, KeyUse::Queue], random)))
            .collect();
        let page_limits = PageLimits {
            flat_len_max: *pick(&[0, 0, 64], random),
            entries_max: *pick(&[2, 3], random),
            sweeps_always: true,
            // A bundle's lap has a few records, or lasts its whole time.
            lap_len: *pick(&[400, 1_500, 1 << 20], &mut seed::random(plan.seed, "lap", 0)),
            ..PageLimits::default()
        };
        let mut forms = vec![Form::Plain];
        for form in [Form::Plain, Form::Script, Form::Multi] {
            forms.extend(std::iter::repeat_n(form, *pick(&[0, 1, 2], random)));
        }
        let redis = Self {
            keys,
            forms,
            pipeline_max: *pick(&[1, 2], random),
            // Sweeps begin two seconds after a change, and should meet further ones.
            think: self.think * 3,
            rush: self.rush * 2,
            shape: *pick(&[Shape::List, Shape::Hash, Shape::SortedSet, Shape::String], random),
            page_limits: Some(page_limits),
            slow_timekeeper: None,
            ..self
        };
        redis.perhaps_with_long_steps(plan)
    }

    fn perhaps_with_long_steps(self, plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "long steps", 0);
        if !random.random_bool(LONG_STEPS) {
            return self;
        }
        let step_limits = StepLimits {
            short_commands_max: random.random_range(2..8),
            new_len_max: random.random_range(0..8_000),
            kept_len_max: random.random_range(0..4_000),
            touched_keys_max: random.random_range(0..4),
        };
        Self {
            step_limits: Some(step_limits),
            think: self.think * LONG_STEP_SLOWDOWN,
            rush: self.rush * LONG_STEP_SLOWDOWN / 2,
            ..self
        }
    }

    /// Stretches a wait for replies. A long step may also have to wait for those of all other clients. So may a step in
    /// a full bundle, where each refusal takes a purge and two runs.
    pub(crate) fn patience(&self, usual: Duration) -> Duration {
        let is_slow = self.step_limits.is_some() || self.fills;
        let slowdown = if is_slow { LONG_STEP_SLOWDOWN.pow(2) } else { 1 };
        usual * slowdown
    }

    /// One key stays, as a collection or with the usual forms. It shares a bundle of tiny pages with the bank.
    pub(super) fn with_bundle(self, plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "bundle", 0);
        let db = draw_bundle(plan, random);
        let mut redis = self.clone().with_collections(plan);
        if random.random_bool(0.6) {
            redis = Self { keys: self.keys, forms: self.forms, shape: self.shape, ..redis };
        }
        let capacity = &mut seed::random(plan.seed, "bundle's capacity", 0);
        let fills = capacity.random_bool(FILLED_BUNDLES);
        if fills && let Some(limits) = &mut redis.page_limits {
            limits.collection_len_max = SMALL_BUNDLE_LEN;
        }
        let cache = &mut seed::random(plan.seed, "bundle's eviction", 0);
        // An eviction would free a lock early.
        let evicts = cache.random_bool(EVICTING_BUNDLES) && redis.keys[0].1 != KeyUse::Lock;
        // The bank alone exceeds the first budget, and a small bundle meets its own limit before the last.
        let bytes_max = *pick(&[1, 2 << 10, 1 << 20], cache);
        let caches = vec![Cache::Database(number_of_stored(db))];
        let is_plain = plan.members.is_none() && plan.datacenters.is_none() && plan.scarcity.is_none();
        let has_single_cut = is_plain
            && plan.servers <= SINGLE_CUT_SERVERS_MAX
            && seed::random(plan.seed, "has single cut", 0).random_bool(SINGLE_CUTS);
        if has_single_cut {
            redis.front_ends = (0..usize::from(plan.servers)).collect();
        }
        Self {
            has_single_cut,
            fills,
            has_caching_client: seed::random(plan.seed, "caching", 0).random_bool(CACHED_BUNDLES),
            eviction: evicts.then_some(Eviction { caches, bytes_max }),
            flushes: capacity.random_bool(FLUSHED_BUNDLES),
            keys: vec![(Name { db, ..name(0) }, redis.keys[0].1)],
            bundle: Some(Name::of_bundle(db)),
            pipeline_max: *pick(&[1, 3], random),
            ttl_max: redis.think * *pick(&[1, 4], random),
            // Clients wait for each other, so they need longer for as many calls.
            rush: redis.rush * 2,
            ..redis
        }
    }

    /// The only key becomes a stream of tiny pages. In half of the runs it lies in a bundle.
    pub(super) fn with_stream(self, plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "stream", 0);
        let bundle = random.random_bool(0.5).then(|| draw_bundle(plan, random));
        let redis = self.with_collections(plan);
        Self {
            keys: vec![(Name { db: bundle.unwrap_or(DB), ..name(0) }, KeyUse::Stream)],
            bundle: bundle.map(Name::of_bundle),
            ..redis
        }
    }

    /// The key of the [stream](crate::history::stream), if the run has one.
    pub(crate) fn stream(&self) -> Option<&Name> {
        self.keys.iter().find(|(_, kind)| *kind == KeyUse::Stream).map(|(name, _)| name)
    }

    /// The bundle of the [bank](crate::history::bank), if the run has one.
    pub(crate) fn bank(&self) -> Option<&Name> {
        self.bundle.as_ref().filter(|_| self.stream().is_none())
    }

    /// All keys become locks that scripts take, and that outlast a failover.
    fn with_slow_timekeeper(self, server: Host) -> Self {
        Self {
            keys: (0..LOCKS).map(|number| (name(number), KeyUse::Lock)).collect(),
            forms: vec![Form::Script],
            pipeline_max: LOCKS,
            ttl_max: self.rush,
            slow_timekeeper: Some(server),
            ..self
        }
    }
}

/// The stored number of a run's bundle.
fn draw_bundle(plan: &Plan, random: &mut StdRng) -> u8 {
    let common = random.random_range(COMMON_BUNDLES);
    let low = &mut seed::random(plan.seed, "low bundle", 0);
    match plan.numbering.served(low.random_range(LOW_NUMBERS)) {
        Some(Keyspace::Bundle(db)) if low.random_bool(LOW_BUNDLES) => db,
        Some(_) | None => common,
    }
}

fn name(number: usize) -> Name {
    Name { db: DB, key: format!("{KEY_PREFIX}{number}") }
}
