//! Commands about the connection itself.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_auth::{Credential, Role};
use dkvs_commands::{integer, is};
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_resp::{Reply, Version};
use dkvs_transaction::failure::Failure;

use crate::clients::{Client, DEFAULT_USER};
use crate::commands::spec::Answer;
use crate::keyspace::databases;
use crate::session::{Replies, Session};

/// The Redis version that this front end emulates.
pub(crate) const REDIS_VERSION: &str = "7.2.0";

/// `PING [message]`
pub(crate) fn ping(session: &mut Session, arguments: &[Bytes]) -> Answer {
    match arguments {
        [_] | [_, _] if session.is_listening() => Ok(Reply::Array(vec![
            Reply::text("pong"),
            Reply::Bulk(arguments.get(1).cloned().unwrap_or_default()),
        ])),
        [_] => Ok(Reply::Status("PONG".into())),
        [_, message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(Failure::arity("ping")),
    }
}

/// `ECHO message`
pub(crate) fn echo(_: &mut Session, arguments: &[Bytes]) -> Answer {
    Ok(Reply::Bulk(arguments[1].clone()))
}

/// `QUIT`
pub(crate) fn quit(session: &mut Session, _: &[Bytes]) -> Answer {
    session.is_ending = true;
    Ok(Reply::OK)
}

/// `RESET`: the state of a new connection. The names of the client library stay.
pub(crate) fn reset(session: &mut Session, _: &[Bytes]) -> Answer {
    session.version = Version::Two;
    session.replies = Replies::On;
    session.caller.role = None;
    session.caller.limit = None;
    session.caller.quorum_choice = Chosen::default();
    session.caller.db = 0;
    session.watch = None;
    session.subscriber = None;
    session.stop_tracking();
    let mut about = session.client.about.lock();
    about.db = 0;
    about.name = Bytes::new();
    about.version = 2;
    about.queued = None;
    about.credential = None;
    about.has_no_evict = false;
    about.is_monitor = false;
    Ok(Reply::Status("RESET".into()))
}

/// `SELECT database`
pub(crate) fn select(session: &mut Session, arguments: &[Bytes]) -> Answer {
    // Some clients ignore an error here and continue in database 0. So `SELECT` succeeds even if the cluster has no
    // registers.
    session.caller.db = databases::parse(&arguments[1])?;
    session.client.about.lock().db = session.caller.db;
    Ok(Reply::OK)
}

/// `AUTH [user] password`: the password is a credential, and the user its name, or `default`.
pub(crate) fn auth(session: &mut Session, arguments: &[Bytes]) -> Answer {
    match arguments {
        [_, _] if !session.front_end().config.credentials.has_secrets() => Err(Failure::fixed(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
        [_, password] => authenticate(session, DEFAULT_USER.as_bytes(), password).map(|()| Reply::OK),
        [_, user, password] => authenticate(session, user, password).map(|()| Reply::OK),
        _ => Err(Failure::SYNTAX),
    }
}

/// Verifies a credential and adopts its rights. Without a cluster key, the default user may give any password, as in a
/// fresh Redis.
fn authenticate(session: &mut Session, user: &[u8], password: &[u8]) -> Result<(), Failure> {
    let credentials = &session.front_end().config.credentials;
    let is_default = user == DEFAULT_USER.as_bytes();
    if !credentials.has_secrets() {
        return if is_default { Ok(()) } else { Err(Failure::WRONG_CREDENTIAL) };
    }
    let credential = str::from_utf8(password).ok().and_then(|line| line.parse::<Credential>().ok());
    // redis-cli sends an empty user for redis://:PASSWORD@HOST.
    let is_any = is_default || user.is_empty();
    let credential = credential.filter(|it| is_any || user == it.name().as_bytes());
    let credential = credential.filter(|it| credentials.accepts(it)).ok_or(Failure::WRONG_CREDENTIAL)?;
    // Even `INFO`, `CLIENT LIST` and the channels of pub/sub may show names, so this role gets no session at all.
    if credential.role() < Role::Read {
        return Err(Failure::fixed(
            "NOPERM the role monitor only fetches /metrics over HTTP: use a credential with the role read",
        ));
    }
    session.caller.role = Some(credential.role());
    session.caller.limit = credential.limit();
    session.client.about.lock().credential = Some(credential);
    if let Some(subscriber) = &session.subscriber {
        subscriber.join(session.caller.team());
    }
    super::tracking::update_broadcasts(session, Vec::new());
    Ok(())
}

/// `ACL WHOAMI`
pub(crate) fn whoami(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::text(session.client.about.lock().user()))
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`
pub(crate) fn hello(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let version = match arguments.get(1).map(|version| integer(version)) {
        None => session.version,
        Some(Some(2)) => Version::Two,
        Some(Some(3)) => Version::Three,
        Some(Some(_)) => return Err(Failure::fixed("NOPROTO unsupported protocol version")),
        Some(None) => return Err(Failure::fixed("ERR Protocol version is not an integer or out of range")),
    };
    let mut name = None;
    let mut rest = arguments.get(2..).unwrap_or_default();
    while let [option, after @ ..] = rest {
        rest = match after {
            [user, password, after @ ..] if is(option, "AUTH") => {
                authenticate(session, user, password)?;
                after
            }
            [given, after @ ..] if is(option, "SETNAME") => {
                check_name(given)?;
                name = Some(given);
                after
            }
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(Failure::other(format_args!("Syntax error in HELLO option '{option}'")));
            }
        };
    }
    if session.must_authenticate() {
        return Err(Failure::fixed(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same \
             time",
        ));
    }
    session.version = version;
    let number = if version == Version::Two { 2 } else { 3 };
    let mut about = session.client.about.lock();
    about.version = number;
    if let Some(name) = name {
        about.name = Bytes::copy_from_slice(name);
    }
    Ok(Reply::fields([
        ("server", Reply::text("redis")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Integer(number.into())),
        ("id", Reply::Integer(i64::try_from(session.client.id).unwrap_or(i64::MAX))),
        ("mode", Reply::text(session.front_end().config.mode())),
        ("role", Reply::text("master")),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

/// Names appear in `CLIENT LIST`, where spaces separate the fields.
fn is_name(name: &[u8]) -> bool {
    name.iter().all(u8::is_ascii_graphic)
}

fn check_name(name: &[u8]) -> Result<(), Failure> {
    let text = "ERR Client names cannot contain spaces, newlines or special characters.";
    if is_name(name) { Ok(()) } else { Err(Failure::fixed(text)) }
}

/// `CLIENT ID`
pub(crate) fn id(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(i64::try_from(session.client.id).unwrap_or(i64::MAX)))
}

/// `CLIENT GETNAME`
pub(crate) fn getname(session: &mut Session, _: &[Bytes]) -> Answer {
    let name = session.client.about.lock().name.clone();
    Ok(if name.is_empty() { Reply::Null } else { Reply::Bulk(name) })
}

/// `CLIENT SETNAME name`
pub(crate) fn setname(session: &mut Session, arguments: &[Bytes]) -> Answer {
    check_name(&arguments[2])?;
    session.client.about.lock().name = Bytes::copy_from_slice(&arguments[2]);
    Ok(Reply::OK)
}

/// `CLIENT SETINFO (LIB-NAME | LIB-VER) value`
pub(crate) fn setinfo(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let option = &arguments[2];
    let value = &arguments[3];
    let shown = String::from_utf8_lossy(option);
    let mut about = session.client.about.lock();
    let field = match () {
        () if is(option, "LIB-NAME") => &mut about.library,
        () if is(option, "LIB-VER") => &mut about.library_version,
        () => return Err(Failure::other(format_args!("Unrecognized option '{shown}'"))),
    };
    if !is_name(value) {
        let text = format_args!("{shown} cannot contain spaces, newlines or special characters.");
        return Err(Failure::other(text));
    }
    *field = Bytes::copy_from_slice(value);
    Ok(Reply::OK)
}

/// The length of a request in RESP.
fn request_len(arguments: &[Bytes]) -> usize {
    // A type byte, the digits, and CR LF.
    let head = |number: usize| 4 + number.checked_ilog10().unwrap_or(0) as usize;
    head(arguments.len())
        + arguments.iter().map(|argument| head(argument.len()) + argument.len() + 2).sum::<usize>()
}

/// `CLIENT INFO`
pub(crate) fn info(session: &mut Session, arguments: &[Bytes]) -> Answer {
    session.client.about.lock().request_len = request_len(arguments);
    Ok(Reply::Verbatim(session.client.describe() + "\n"))
}

/// `CLIENT LIST [TYPE type] [ID id [id …]]`
pub(crate) fn list(session: &mut Session, arguments: &[Bytes]) -> Answer {
    session.client.about.lock().request_len = request_len(arguments);
    let mut clients = session.visible_clients();
    match &arguments[2..] {
        [] => {}
        [option, kind] if is(option, "TYPE") => {
            keep_type(&mut clients, kind)?;
        }
        [option, ids @ ..] if is(option, "ID") && !ids.is_empty() => {
            let wrong = Failure::fixed("ERR Invalid client ID");
            let ids = ids.iter().map(|id| integer(id).ok_or(wrong.clone()));
            let ids = ids.collect::<Result<Vec<i64>, _>>()?;
            clients.retain(|client| ids.iter().any(|id| u64::try_from(*id) == Ok(client.id)));
        }
        _ => return Err(Failure::SYNTAX),
    }
    Ok(Reply::Verbatim(clients.iter().map(|client| client.describe() + "\n").collect()))
}

/// Keeps the clients of one type. There are only `normal` and `pubsub` ones here.
fn keep_type(clients: &mut Vec<Arc<Client>>, kind: &[u8]) -> Result<(), Failure> {
    if !["normal", "pubsub", "master", "slave", "replica"].iter().any(|known| is(kind, known)) {
        return Err(Failure::other(format_args!("Unknown client type '{}'", String::from_utf8_lossy(kind))));
    }
    clients.retain(|client| is(kind, if client.about.lock().is_subscriber() { "pubsub" } else { "normal" }));
    Ok(())
}

/// `CLIENT KILL address`, or `CLIENT KILL` with `ID`, `ADDR`, `LADDR`, `TYPE`, `USER` and `SKIPME`
pub(crate) fn kill(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let address_is = |address: std::net::SocketAddr, text: &[u8]| address.to_string().as_bytes() == text;
    if let [address] = &arguments[2..] {
        let all = session.front_end().clients.all();
        let found = all.iter().find(|client| address_is(client.address, address));
        let found = found.ok_or(Failure::fixed("ERR No such client"))?;
        close(session, found);
        return Ok(Reply::OK);
    }
    let mut chosen = session.front_end().clients.all();
    let mut skips_me = true;
    for option in arguments[2..].chunks(2) {
        let [name, value] = option else { return Err(Failure::SYNTAX) };
        match () {
            () if is(name, "ID") => {
                let id = integer(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                let id = id.ok_or(Failure::fixed("ERR client-id should be greater than 0"))?;
                chosen.retain(|client| client.id == id);
            }
            () if is(name, "ADDR") => chosen.retain(|client| address_is(client.address, value)),
            () if is(name, "LADDR") => chosen.retain(|client| address_is(client.local, value)),
            () if is(name, "TYPE") => keep_type(&mut chosen, value)?,
            () if is(name, "USER") => {
                // In a cluster with a key, any user name may be valid.
                if !session.front_end().config.credentials.has_secrets() && value != DEFAULT_USER {
                    let user = String::from_utf8_lossy(value);
                    return Err(Failure::other(format_args!("No such user '{user}'")));
                }
                chosen.retain(|client| client.about.lock().user().as_bytes() == value);
            }
            () if is(name, "SKIPME") && is(value, "yes") => skips_me = true,
            () if is(name, "SKIPME") && is(value, "no") => skips_me = false,
            () => return Err(Failure::SYNTAX),
        }
    }
    chosen.retain(|client| !skips_me || client.id != session.client.id);
    for client in &chosen {
        close(session, client);
    }
    Ok(Reply::count(chosen.len()))
}

/// Closes a connection. The caller's own connection closes after its reply.
fn close(session: &mut Session, client: &Client) {
    if client.id == session.client.id {
        session.is_ending = true;
    } else {
        client.closed.cancel();
    }
}

/// `CLIENT REPLY (ON | OFF | SKIP)`
pub(crate) fn reply(session: &mut Session, arguments: &[Bytes]) -> Answer {
    session.replies = match &arguments[2] {
        mode if is(mode, "ON") => Replies::On,
        mode if is(mode, "OFF") => Replies::Off,
        mode if is(mode, "SKIP") && session.replies == Replies::Off => Replies::Off,
        mode if is(mode, "SKIP") => Replies::SkipNext,
        _ => return Err(Failure::SYNTAX),
    };
    Ok(Reply::OK)
}

/// `CLIENT NO-EVICT (ON | OFF)`
pub(crate) fn no_evict(session: &mut Session, arguments: &[Bytes]) -> Answer {
    session.client.about.lock().has_no_evict = is_on(&arguments[2])?;
    Ok(Reply::OK)
}

/// `CLIENT NO-TOUCH (ON | OFF)`: no read is remembered, so none changes the order of eviction.
pub(crate) fn no_touch(_: &mut Session, arguments: &[Bytes]) -> Answer {
    is_on(&arguments[2]).map(|_| Reply::OK)
}

fn is_on(switch: &[u8]) -> Result<bool, Failure> {
    if is(switch, "ON") || is(switch, "OFF") { Ok(is(switch, "ON")) } else { Err(Failure::SYNTAX) }
}

/// `UNWATCH`
pub(crate) fn unwatch(session: &mut Session, _: &[Bytes]) -> Answer {
    session.watch = None;
    Ok(Reply::OK)
}
