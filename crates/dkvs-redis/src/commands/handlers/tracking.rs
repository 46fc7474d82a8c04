//! The commands that turn [tracking](crate::tracking) on and off.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{integer_argument, is};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::Job;
use futures::FutureExt;
use futures::future::join_all;

use crate::clients::Client;
use crate::commands::spec::Answer;
use crate::session::{Session, Tracker, TrackingMode};
use crate::tracking::TrackedCommand;

/// The most prefixes of one connection.
const PREFIXES_MAX: usize = 1_024;

/// The options of `CLIENT TRACKING`.
#[derive(Default)]
struct Options {
    redirect: Option<Arc<Client>>,
    /// The modes that were named.
    modes: Vec<TrackingMode>,
    broadcasts: bool,
    prefixes: Vec<Bytes>,
    has_no_loop: bool,
}

impl Options {
    fn parse(session: &Session, mut words: &[Bytes]) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let [word, rest @ ..] = words {
            words = rest;
            match rest {
                [id, rest @ ..] if is(word, "REDIRECT") => {
                    if options.redirect.is_some() {
                        return Err(Failure::other("A client can only redirect to a single other client"));
                    }
                    options.redirect = Some(find_client(session, id)?);
                    words = rest;
                }
                [prefix, rest @ ..] if is(word, "PREFIX") => {
                    options.prefixes.push(prefix.clone());
                    words = rest;
                }
                _ if is(word, "BCAST") => options.broadcasts = true,
                _ if is(word, "OPTIN") => options.modes.push(TrackingMode::OptIn),
                _ if is(word, "OPTOUT") => options.modes.push(TrackingMode::OptOut),
                _ if is(word, "NOLOOP") => options.has_no_loop = true,
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(options)
    }

    fn mode(&self) -> Result<TrackingMode, Failure> {
        if self.broadcasts && !self.modes.is_empty() {
            return Err(Failure::other("OPTIN and OPTOUT are not compatible with BCAST"));
        } else if self.broadcasts {
            return Ok(TrackingMode::Broadcast);
        } else if !self.prefixes.is_empty() {
            return Err(Failure::other("PREFIX option requires BCAST mode to be enabled"));
        }
        let mode = self.modes.first().copied().unwrap_or(TrackingMode::Always);
        if self.modes.iter().any(|other| *other != mode) {
            return Err(Failure::other("You can't specify both OPTIN mode and OPTOUT mode"));
        }
        Ok(mode)
    }
}

/// `CLIENT TRACKING (ON | OFF) [REDIRECT id] [BCAST] [PREFIX prefix ...] [OPTIN] [OPTOUT] [NOLOOP]`
pub(crate) fn tracking(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let options = Options::parse(session, &arguments[3..])?;
    match &arguments[2] {
        switch if is(switch, "ON") => turn_on(session, &options)?,
        switch if is(switch, "OFF") => session.stop_tracking(),
        _ => return Err(Failure::SYNTAX),
    }
    Ok(Reply::OK)
}

/// `CLIENT CACHING (YES | NO)`: overrides the tracking mode for the next command, or for the next `MULTI` as a whole.
pub(crate) fn caching(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let tracker = session.tracker.as_mut().ok_or(Failure::fixed(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    ))?;
    let (mode, answer, option) = match &arguments[2] {
        answer if is(answer, "YES") => (TrackingMode::OptIn, "YES", "OPTIN"),
        answer if is(answer, "NO") => (TrackingMode::OptOut, "NO", "OPTOUT"),
        _ => return Err(Failure::SYNTAX),
    };
    if tracker.mode != mode {
        let text =
            format_args!("CLIENT CACHING {answer} is only valid when tracking is enabled in {option} mode.");
        return Err(Failure::other(text));
    }
    // Within `EXEC` this command runs after the reads that it was meant for, so it has no effect there.
    tracker.has_exception = !session.caller.is_in_exec;
    Ok(Reply::OK)
}

/// `CLIENT GETREDIR`
pub(crate) fn getredir(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(session.client.about.lock().redirect_number()))
}

/// `CLIENT TRACKINGINFO`
pub(crate) fn trackinginfo(session: &mut Session, _: &[Bytes]) -> Answer {
    let flags = session.tracker.as_deref().map_or(vec!["off"], flags_of);
    Ok(Reply::fields([
        ("flags", Reply::Set(flags.into_iter().map(Reply::text).collect())),
        ("redirect", Reply::Integer(session.client.about.lock().redirect_number())),
        ("prefixes", Reply::Array(prefixes_of(session).into_iter().map(Reply::Bulk).collect())),
    ]))
}

fn turn_on(session: &mut Session, options: &Options) -> Result<(), Failure> {
    let mode = options.mode()?;
    if session.caller.is_in_exec {
        return Err(Failure::unsupported(
            "the reads of this transaction were not tracked: send CLIENT TRACKING before MULTI",
        ));
    }
    let has_broadcasts = mode == TrackingMode::Broadcast;
    if session
        .tracker
        .as_ref()
        .is_some_and(|tracker| (tracker.mode == TrackingMode::Broadcast) != has_broadcasts)
    {
        return Err(Failure::other(
            "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    if has_broadcasts
        && !session.front_end().databases.keyspace(session.caller.db).is_some_and(Keyspace::is_followed)
    {
        return Err(Failure::unsupported(format_args!("only a bundle has broadcasts: {USE_BUNDLE}")));
    }
    let prefixes = if has_broadcasts { new_prefixes(session, options)? } else { Vec::new() };
    let tracker = session.tracker.get_or_insert_with(|| {
        Box::new(Tracker::new(session.caller.front_end.tracking.clone(), session.client.clone(), mode))
    });
    if tracker.mode != mode && ![tracker.mode, mode].contains(&TrackingMode::Always) {
        return Err(Failure::other(
            "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    tracker.mode = mode;
    tracker.has_no_loop = options.has_no_loop;
    tracker.reader.redirect_to(options.redirect.as_ref());
    session.client.about.lock().redirect = Some(tracker.reader.redirect().unwrap_or(0));
    update_broadcasts(session, prefixes);
    Ok(())
}

/// Lets a client with broadcasts hear of the bundles that its credential covers now, and of further `prefixes`.
pub(super) fn update_broadcasts(session: &Session, prefixes: Vec<Bytes>) {
    let Some(tracker) = session.tracker.as_ref().filter(|tracker| tracker.mode == TrackingMode::Broadcast)
    else {
        return;
    };
    let front_end = session.front_end();
    let all = front_end.databases.numbering().stored_bundles();
    let visible = all.filter(|db| session.caller.may_see(Keyspace::Bundle(*db)));
    front_end.tracking.broadcasts.listen(&tracker.reader, visible.collect(), prefixes);
    tokio::spawn(follow_bundles(session));
}

/// Makes the writers of a listener's bundles send their writes to this front end. It completes once they all do.
pub(crate) fn follow_bundles(session: &Session) -> impl Future<Output = ()> + use<> {
    let front_end = session.front_end();
    let selected = front_end.databases.keyspace(session.caller.db);
    let follow = |tracker: &Tracker, db: u8| {
        let command = TrackedCommand {
            reader: tracker.reader.clone(),
            number: 0,
            is_cached: false,
            has_no_loop: false,
        };
        // A `WATCH` gives the selected bundle a writer even if it is empty, so that its first write is told by name.
        let jobs = Vec::from_iter((selected == Some(Keyspace::Bundle(db))).then(|| Job::Watch(Vec::new())));
        front_end.registers.transactions.transact(
            RegisterName::of_bundle(db),
            jobs,
            None,
            Some(command.boxed()),
        )
    };
    let all = session.tracker.iter().flat_map(|tracker| {
        front_end.tracking.broadcasts.bundles_of(&tracker.reader).into_iter().map(|db| follow(tracker, db))
    });
    join_all(all).map(drop)
}

/// The prefixes that the command adds. Without any, the client hears of all keys.
fn new_prefixes(session: &Session, options: &Options) -> Result<Vec<Bytes>, Failure> {
    let known = prefixes_of(session);
    let wanted = &options.prefixes;
    if known.len() + wanted.len() > PREFIXES_MAX || wanted.iter().any(|prefix| prefix.len() > KEY_LEN_MAX) {
        return Err(Failure::other(format_args!(
            "a connection may have {PREFIXES_MAX} prefixes of {KEY_LEN_MAX} bytes: use fewer and shorter ones"
        )));
    }
    for (index, prefix) in wanted.iter().enumerate() {
        let overlaps = |other: &&Bytes| other.starts_with(prefix) || prefix.starts_with(other);
        for (kind, others) in [("an existing", &known[..]), ("another provided", &wanted[index + 1..])] {
            if let Some(other) = others.iter().find(overlaps) {
                return Err(Failure::other(format_args!(
                    "Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must not overlap.",
                    prefix.escape_ascii(),
                    other.escape_ascii()
                )));
            }
        }
    }
    if wanted.is_empty() && !known.contains(&Bytes::new()) {
        return Ok(vec![Bytes::new()]);
    }
    // A slice would pin the whole request.
    Ok(wanted.iter().map(|prefix| Bytes::copy_from_slice(prefix)).collect())
}

fn prefixes_of(session: &Session) -> Vec<Bytes> {
    let broadcasts = &session.front_end().tracking.broadcasts;
    session.tracker.as_ref().map(|tracker| broadcasts.prefixes_of(&tracker.reader)).unwrap_or_default()
}

/// Finds the target of `REDIRECT`. Each front end counts its ids from a random number, so an id from another server
/// does not match a local client. Invalidations stay within a team, and a client with a limit sends them only to its
/// own connections.
fn find_client(session: &Session, id: &[u8]) -> Result<Arc<Client>, Failure> {
    let id = integer_argument(id)?;
    let client = u64::try_from(id).ok().and_then(|id| session.front_end().clients.find(id));
    let is_visible = |client: &Arc<Client>| session.visible_clients().iter().any(|it| it.id == client.id);
    let client = client.filter(|client| client.about.lock().limit() == session.caller.limit);
    let client = client.filter(|client| session.caller.limit.is_none() || is_visible(client));
    client.ok_or(Failure::fixed("ERR The client ID you want redirect to does not exist"))
}

fn flags_of(tracker: &Tracker) -> Vec<&'static str> {
    let mut flags = vec!["on"];
    let names = match tracker.mode {
        TrackingMode::Always | TrackingMode::Broadcast => None,
        TrackingMode::OptIn => Some(("optin", "caching-yes")),
        TrackingMode::OptOut => Some(("optout", "caching-no")),
    };
    if let Some((mode, exception)) = names {
        flags.push(mode);
        flags.extend(tracker.has_exception.then_some(exception));
    }
    flags.extend((tracker.mode == TrackingMode::Broadcast).then_some("bcast"));
    flags.extend(tracker.has_no_loop.then_some("noloop"));
    flags.extend(tracker.reader.is_redirect_broken().then_some("broken_redirect"));
    flags
}
