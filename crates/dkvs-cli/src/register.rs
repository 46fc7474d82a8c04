//! `register`: reads and changes linearizable keys.
//!
//! ```text
//!            get                 set          add               delete
//!   text     OK [VERSION] VALUE  OK VERSION   OK [VERSION] SUM  OK
//!   --raw    [VERSION] VALUE     VERSION      [VERSION] SUM
//! ```
//!
//! A collection has its type in the place of the value, and then a line for each element.

use std::time::{Duration, Instant};

use dkvs::register::{
    Change, Changed, Collection, CommandError, Kind, Register, RegisterError, STRING_LEN_MAX, Versioned,
    Voting,
};
use dkvs::{Bytes, Client};
use dkvs_browse::{KeyKind, Space};
use dkvs_bulk::terminal::{counted, escaped, note};
use dkvs_commands::{Readable, double_text};
use serde::Serialize;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::args::Common;
use crate::args::register::{ChangeOptions, RegisterCommand, RegisterOp};
use crate::connect::Cluster;
use crate::elsewhere::{self, Namesakes};
use crate::failure::{Exit, Failure};
use crate::input;
use crate::output::{Format, Output, ValueJson};

/// The longest wait for a lone server that has just started.
const LONE_START_MAX: Duration = Duration::from_secs(3);
/// The polling interval during that wait.
const LONE_START_POLL: Duration = Duration::from_millis(20);
/// The timeout of each poll.
const LONE_ANSWER_MAX: Duration = Duration::from_millis(250);

#[derive(Serialize)]
pub(crate) struct GotJson<'a> {
    ok: bool,
    #[serde(flatten)]
    found: Option<ValueJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Readable<'a>>,
    #[serde(rename = "type")]
    kind: &'a str,
    version: u64,
    expires_ms: Option<u64>,
}

impl<'a> GotJson<'a> {
    pub(crate) fn of(got: &'a Versioned, collection: Option<&'a Collection>) -> Self {
        Self {
            ok: true,
            found: collection.is_none().then(|| ValueJson::of(&got.value)),
            elements: collection.map(Readable),
            kind: got.kind.name(),
            version: got.version,
            expires_ms: got.expires,
        }
    }
}

pub(crate) async fn run(op: &RegisterOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    execute(op, common, out).await.map_err(|failure| match op.command.id() {
        // A retry that reaches no server has done nothing itself, but the first attempt may have taken effect.
        Some(id) if failure.class().1 == Exit::Unavailable => {
            Failure::UnknownOutcome { reason: failure.to_string(), id }
        }
        Some(_) | None => failure,
    })
}

/// Connects to the cluster for a command on registers.
pub(crate) async fn open_client(common: &Common) -> Result<Client, Failure> {
    let client = Cluster::open_ignoring_quorums(common).await?.client;
    await_lone_server(&client).await;
    Ok(client)
}

/// Waits until a *lone* server, the only one of its cluster, takes part in the votes on registers. On a new disk it
/// does so only after a delay that exceeds the default timeout, which would fail a command started at the same time.
/// Any failure here is left for the command to report.
async fn await_lone_server(client: &Client) {
    let ring = client.ring();
    if ring.servers().len() != 1 {
        return;
    }
    let Some(server) = ring.servers().indices().next() else { return };
    let is_checking = async || {
        let status = timeout(LONE_ANSWER_MAX, client.register_status(server)).await;
        matches!(status, Ok(Ok(Some(status))) if status.voting == Voting::Checking)
    };
    let start = Instant::now();
    while start.elapsed() < LONE_START_MAX && is_checking().await {
        sleep(LONE_START_POLL).await;
    }
}

async fn execute(op: &RegisterOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    match &op.command {
        RegisterCommand::Get { key, with_version } => {
            let client = open_client(common).await?;
            match get(&client, op.db, key, *with_version, common, out).await {
                Err(failure) => {
                    Err(elsewhere::with_kind(failure, &client, Space::Database(op.db), key, common).await)
                }
                Ok(()) => Ok(()),
            }
        }
        RegisterCommand::Set { key, value, ttl, if_absent, options } => {
            let value = input::load(value, STRING_LEN_MAX)?;
            let client = open_client(common).await?;
            let register = client.register(op.db, key.clone());
            let Changed { version, .. } =
                apply(&client, register.set(value), *if_absent, *ttl, options).await?;
            show(out, None, version.to_string().as_bytes(), &json!({"ok": true, "version": version}))
        }
        RegisterCommand::Add { key, amount, ttl, if_absent, options, with_version } => {
            let client = open_client(common).await?;
            let register = client.register(op.db, key.clone());
            let Changed { version, result: sum, .. } =
                apply(&client, register.add(*amount), *if_absent, *ttl, options).await?;
            let json = json!({"ok": true, "sum": sum, "version": version});
            show(out, with_version.then_some(version), sum.to_string().as_bytes(), &json)
        }
        RegisterCommand::Delete { key, options } => {
            let client = open_client(common).await?;
            let register = client.register(op.db, key.clone());
            let Changed { version, result: existed, .. } =
                apply(&client, register.delete(), false, None, options).await?;
            match out.format() {
                Format::Text => out.bytes(b"OK\n"),
                Format::Raw => Ok(()),
                Format::Json => out.json(&json!({"ok": true, "existed": existed, "version": version})),
            }
        }
    }
}

async fn get(
    client: &Client,
    db: u8,
    key: &Bytes,
    with_version: bool,
    common: &Common,
    out: &mut Output,
) -> Result<(), Failure> {
    let Some(got) = get_to_show(&client.register(db, key.clone()), key).await? else {
        return Err(elsewhere::missing_register(client, db, key, common).await);
    };
    let collection = collection_of(key, &got)?;
    let json = GotJson::of(&got, collection.as_ref());
    let version = with_version.then_some(got.version);
    if let Some(collection) = &collection {
        return show_collection(out, version, collection, &json);
    }
    // A lock is stored as a string whose expiry is the lease, so only a value with an expiry can be one.
    if got.expires.is_some() && elsewhere::is_for_person(common) {
        let space = Space::Database(db);
        if Namesakes::within(client, key, &[space]).await.kind_in(space) == Some(KeyKind::Lock) {
            note("this is a lock, with a line ID TTL_MS SINCE LABEL for its holder and each waiter");
        }
    }
    show(out, version, &got.value, &json)
}

/// Reads a value of any size, but refuses a large stream before its download.
async fn get_to_show(register: &Register, key: &Bytes) -> Result<Option<Versioned>, Failure> {
    match register.get().await {
        Err(RegisterError::Rejected(CommandError::TooLongToFetch)) => {}
        got => return Ok(got?),
    }
    let opened = register.driver().open().await.map_err(RegisterError::from)?;
    if opened.slot.value.is_some_and(|value| value.kind == Kind::STREAM) {
        return Err(Failure::IsStream(key.clone()));
    }
    Ok(register.get_large().await?)
}

/// The collection in a register. `None` if it holds a string.
pub(crate) fn collection_of(key: &[u8], got: &Versioned) -> Result<Option<Collection>, Failure> {
    if got.kind == Kind::STRING {
        return Ok(None);
    }
    if got.kind == Kind::STREAM {
        return Err(Failure::IsStream(Bytes::copy_from_slice(key)));
    }
    got.collection().map(Some).ok_or_else(|| Failure::UnknownType(Bytes::copy_from_slice(key)))
}

pub(crate) fn show_collection(
    out: &mut Output,
    version: Option<u64>,
    collection: &Collection,
    json: &impl Serialize,
) -> Result<(), Failure> {
    let rows: Vec<Vec<Bytes>> = match collection {
        Collection::Hash(fields) => {
            fields.iter().map(|(field, value)| vec![field.clone(), value.clone()]).collect()
        }
        Collection::List(elements) | Collection::Set(elements) => {
            elements.iter().map(|element| vec![element.clone()]).collect()
        }
        Collection::SortedSet(members) => {
            members.iter().map(|(member, score)| vec![member.clone(), double_text(*score).into()]).collect()
        }
    };
    match out.format() {
        Format::Text => {
            let title =
                format!("{} with {}", collection.kind().name(), counted(rows.len() as u64, "element"));
            show(out, version, title.as_bytes(), json)?;
            rows.iter().try_for_each(|row| {
                let cells: Vec<_> = row.iter().map(|cell| escaped(cell)).collect();
                out.text(format_args!("{}\n", cells.join("\t")))
            })
        }
        Format::Raw => {
            version.map_or(Ok(()), |version| out.text(format_args!("{version}\n")))?;
            rows.iter().try_for_each(|row| out.bytes(&[&row.join(&b'\t')[..], b"\n"].concat()))
        }
        Format::Json => out.json(json),
    }
}

pub(crate) fn show(
    out: &mut Output,
    version: Option<u64>,
    result: &[u8],
    json: &impl Serialize,
) -> Result<(), Failure> {
    let version = version.map(|version| format!("{version} ")).unwrap_or_default();
    let answer = [version.as_bytes(), result].concat();
    match out.format() {
        Format::Text => out.ok_value(&answer),
        Format::Raw => out.bytes(&answer),
        Format::Json => out.json(json),
    }
}

/// Applies a change under an operation id, with which the user can safely repeat it.
async fn apply<T: 'static>(
    client: &Client,
    mut change: Change<T>,
    if_absent: bool,
    ttl: Option<Duration>,
    options: &ChangeOptions,
) -> Result<Changed<T>, Failure> {
    if if_absent {
        change = change.if_absent();
    }
    if let Some(version) = options.if_version {
        change = change.if_version(version);
    }
    if let Some(ttl) = ttl {
        change = change.ttl(ttl);
    }
    let id = options.id.unwrap_or_else(|| client.operation_id());
    change.id(id).await.map_err(|error| {
        let RegisterError::Failed(dkvs::Error::Unknown(report)) = error else { return error.into() };
        Failure::UnknownOutcome { reason: report.to_string(), id }
    })
}
