//! Scripts on one key: what lies between `EVAL` and the [sandbox](crate::lua).
//!
//! A script runs on a [worker](crate::workers) as the body of a [transaction](crate::registers), so on a copy of its
//! key's value. Its writes and messages take effect together afterwards, or not at all. Servers never see Lua.
//!
//! A script that declares several keys, or a quorum key, first runs without any. If it then touches one, that run is
//! thrown away, and the key is known.

mod cache;
mod host;

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_commands::{Slot, integer};
use dkvs_proto::message::front_end::Published;

pub(crate) use self::cache::Cache;
use self::host::Host;
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::lua::{Sandbox, Script};
use crate::protocol::{Reply, Version};
use crate::pubsub::Subscriptions;
use crate::session::Session;
use crate::spec::Spec;
use crate::time;

/// Longest script, in bytes.
const SOURCE_LEN_MAX: usize = 1 << 20;

thread_local! {
    /// Only workers use it.
    static SANDBOX: RefCell<Sandbox> = RefCell::new(Sandbox::new());
}

/// One `EVAL`, with what it needs of its caller.
pub(crate) struct Invocation {
    script: Arc<Script>,
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    is_read_only: bool,
    version: Version,
    role: Option<Role>,
    db: u8,
    subscriptions: Arc<Subscriptions>,
}

/// A script's result.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Returned {
    pub(crate) reply: Reply,
    /// To publish once its writes are done.
    pub(crate) messages: Vec<Published>,
}

/// How a run without a key has ended.
pub(crate) enum Keyless {
    Returned(Returned),
    /// The script needs this key.
    Touched(Bytes),
}

/// Compiles a script unless it is cached, and caches it.
pub(crate) async fn load(front_end: &FrontEnd, source: &Bytes) -> Result<Arc<Script>, Failure> {
    if source.len() > SOURCE_LEN_MAX {
        return Err(Failure::other(format_args!("a script has at most {SOURCE_LEN_MAX} bytes")));
    }
    // Copy it, because a slice would pin the whole request buffer.
    let script = Script::new(Bytes::copy_from_slice(source));
    if let Some(cached) = front_end.scripts.get(script.sha().as_bytes()) {
        return Ok(cached);
    }
    let compile = move || SANDBOX.with_borrow_mut(|sandbox| sandbox.compile(&script)).map(|()| script);
    let script = Arc::new(front_end.workers.run(compile).await?.map_err(Failure::new)?);
    front_end.scripts.insert(script.clone());
    Ok(script)
}

/// The keys and the other arguments of `EVAL` and its kin.
pub(crate) fn split(arguments: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Failure> {
    let count = usize::try_from(integer(&arguments[2]).ok_or(Failure::NO_INTEGER)?)
        .map_err(|_| Failure::fixed("ERR Number of keys can't be negative"))?;
    let too_many = Failure::fixed("ERR Number of keys can't be greater than number of args");
    arguments[3..].split_at_checked(count).ok_or(too_many)
}

impl Invocation {
    /// Reads `EVAL`, `EVALSHA` or one of their `_RO` forms, for database `db`.
    pub(crate) async fn parse(
        session: &Session,
        db: u8,
        spec: &Spec,
        arguments: &[Bytes],
    ) -> Result<Arc<Self>, Failure> {
        const NO_SCRIPT: Failure = Failure::fixed("NOSCRIPT No matching script. Please use EVAL.");
        let (front_end, is_by_sha) = (&session.keys.front_end, spec.name.starts_with("evalsha"));
        if is_by_sha && arguments[1].len() != cache::SHA_LEN {
            return Err(NO_SCRIPT);
        }
        let (keys, rest) = split(arguments)?;
        let script = match is_by_sha {
            true => front_end.scripts.get(&arguments[1]).ok_or(NO_SCRIPT)?,
            false => load(front_end, &arguments[1]).await?,
        };
        let is_read_only = spec.name.ends_with("_ro");
        if is_read_only && script.declares_writes() {
            return Err(Failure::fixed("ERR Can not execute a script with write flag using *_ro command."));
        }
        Ok(Arc::new(Self {
            is_read_only: is_read_only || script.is_read_only(),
            script,
            keys: keys.to_vec(),
            arguments: rest.to_vec(),
            version: session.version,
            role: session.role,
            db,
            subscriptions: front_end.subscriptions.clone(),
        }))
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// The key, if the script declares exactly one.
    pub(crate) fn only_key(&self) -> Option<&Bytes> {
        self.keys.first().filter(|first| self.keys.iter().all(|key| key == *first))
    }

    /// The length of the longest argument, which the script may store.
    pub(crate) fn carried_len(&self) -> usize {
        self.arguments.iter().map(Bytes::len).max().unwrap_or(0)
    }

    /// Runs the script on the value of `key`. After an error, the caller must undo its changes. Only for workers.
    pub(crate) fn run(&self, key: &Bytes, slot: &mut Slot) -> Result<Returned, Failure> {
        self.run_in(&mut Host::new(self, Some(key), slot))
    }

    /// Runs the script until it touches a key. Only for workers.
    pub(crate) fn run_keyless(&self) -> Result<Keyless, Failure> {
        let mut slot = Slot::new(None, time::now().unsigned_abs());
        let mut host = Host::new(self, None, &mut slot);
        let returned = self.run_in(&mut host);
        host.touched.map_or(returned.map(Keyless::Returned), |key| Ok(Keyless::Touched(key)))
    }

    fn run_in(&self, host: &mut Host<'_>) -> Result<Returned, Failure> {
        let run = |sandbox: &mut Sandbox| {
            sandbox.run(&self.script, &self.keys, &self.arguments, self.version, host)
        };
        let reply = SANDBOX.with_borrow_mut(run).map_err(Failure::new)?;
        Ok(Returned { reply, messages: std::mem::take(&mut host.messages) })
    }
}

impl Returned {
    /// Publishes the script's messages at once. The result is its reply, once they have arrived.
    pub(crate) fn finish(self, front_end: &FrontEnd) -> impl Future<Output = Result<Reply, Failure>> + use<> {
        // The script's writes are done, so a message that finds no room is lost: delivery is at most once.
        let sent: Vec<_> =
            self.messages.into_iter().filter_map(|message| front_end.publish(message).ok()).collect();
        async move {
            futures::future::join_all(sent).await;
            if let Reply::Error(text) = self.reply {
                Err(Failure::new(text.into_owned()))
            } else {
                Ok(self.reply)
            }
        }
    }
}
