//! `counter`, `members` and `hash`: quorum keys that merge. Their output has the forms of `register`.

use dkvs::register::{Collection, Kind};
use dkvs::{Bytes, Got, MergingKey};
use dkvs_browse::Space;
use dkvs_bulk::terminal::key_text;
use dkvs_commands::Readable;
use serde::Serialize;
use serde_json::json;

use crate::args::Common;
use crate::args::merging::{
    ChangedKey, CounterCommand, HashCommand, MembersCommand, MergingOp, Names, ReadKey,
};
use crate::connect::Cluster;
use crate::describe::key_command;
use crate::elsewhere;
use crate::failure::Failure;
use crate::output::Output;
use crate::register::{show, show_collection};

/// A numeric result. The variant's name is the field's name in JSON.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Number {
    Sum(i128),
    Count(u64),
}

/// The JSON for a number. It is a struct because a `serde_json::Value` holds no number beyond 64 bits.
#[derive(Serialize)]
struct NumberAnswer {
    ok: bool,
    #[serde(flatten)]
    number: Number,
}

enum Outcome {
    Number(Number),
    Elements(Collection),
}

impl Outcome {
    /// Whether a missing key would give the same result.
    fn is_empty(&self) -> bool {
        match self {
            Self::Number(number) => matches!(number, Number::Sum(0)),
            Self::Elements(Collection::Hash(fields)) => fields.is_empty(),
            Self::Elements(Collection::Set(members) | Collection::List(members)) => members.is_empty(),
            Self::Elements(Collection::SortedSet(members)) => members.is_empty(),
        }
    }
}

pub(crate) async fn run(op: &MergingOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    if common.sloppy {
        return Err(Failure::Usage(
            "a key that merges is never sloppy: only its owners know its value".into(),
        ));
    }
    let outcome = match op {
        MergingOp::Counter(command) => counter(command, common).await?,
        MergingOp::Members(command) => members(command, common).await?,
        MergingOp::Hash(command) => hash(command, common).await?,
    };
    match outcome {
        Outcome::Number(number) => {
            let digits = match number {
                Number::Sum(sum) => sum.to_string(),
                Number::Count(count) => count.to_string(),
            };
            show(out, None, digits.as_bytes(), &NumberAnswer { ok: true, number })
        }
        Outcome::Elements(all) => {
            show_collection(out, None, &all, &json!({"ok": true, "elements": Readable(&all)}))
        }
    }
}

/// Refuses a collection where a plain value is needed, and says how to read it.
pub(crate) fn check_plain(key: &[u8], got: &Got, common: &Common) -> Result<(), Failure> {
    let reader = match got.kind() {
        Kind::STRING => return Ok(()),
        Kind::SET => key_command("members get", key, common),
        Kind::HASH => key_command("hash get", key, common),
        _ => "a Redis client".into(),
    };
    let key = key_text(key);
    let kind = got.kind().name();
    Err(Failure::Unsuitable(format!("\"{key}\" is a {kind} that merges. Read it with:\n  {reader}")))
}

/// Reads a key, and hints at what the name really is if the key is missing or of another type.
async fn read(
    key: &Bytes,
    common: &Common,
    get: impl AsyncFnOnce(MergingKey) -> Result<Outcome, dkvs::Error>,
) -> Result<Outcome, Failure> {
    dkvs::check_key(key)?;
    let cluster = Cluster::open(common).await?;
    match get(cluster.merging(key)).await {
        Ok(outcome) => {
            if outcome.is_empty() {
                elsewhere::note_if_missing(&cluster.client, Space::Keys, key, common).await;
            }
            Ok(outcome)
        }
        Err(error) => {
            Err(elsewhere::with_kind(failed(error), &cluster.client, Space::Keys, key, common).await)
        }
    }
}

async fn counter(command: &CounterCommand, common: &Common) -> Result<Outcome, Failure> {
    Ok(match command {
        CounterCommand::Add { key, by } => {
            let sum = to_change(key, common).await?.add(by.amount).await.map_err(failed)?;
            Outcome::Number(Number::Sum(sum.into()))
        }
        CounterCommand::Get(ReadKey { key }) => {
            read(key, common, async |key| Ok(Outcome::Number(Number::Sum(key.wide_count().await?)))).await?
        }
    })
}

async fn members(command: &MembersCommand, common: &Common) -> Result<Outcome, Failure> {
    Ok(match command {
        MembersCommand::Add(Names { key, names }) => {
            count(to_change(key, common).await?.add_members(names.clone()).await.map_err(failed)?)
        }
        MembersCommand::Remove(Names { key, names }) => {
            count(to_change(key, common).await?.remove_members(names.clone()).await.map_err(failed)?)
        }
        MembersCommand::Get(ReadKey { key }) => {
            read(key, common, async |key| Ok(Outcome::Elements(Collection::Set(key.members().await?))))
                .await?
        }
    })
}

async fn hash(command: &HashCommand, common: &Common) -> Result<Outcome, Failure> {
    Ok(match command {
        HashCommand::Set { key, pairs } => {
            let (pairs, []) = pairs.as_chunks() else {
                return Err(Failure::Usage("the last field has no value: give FIELD VALUE for each".into()));
            };
            let fields = pairs.iter().map(|[field, value]| (field.clone(), value.clone()));
            count(to_change(key, common).await?.set_fields(fields).await.map_err(failed)?)
        }
        HashCommand::Add { key, field, by } => {
            let sum =
                to_change(key, common).await?.add_to_field(field.clone(), by.amount).await.map_err(failed)?;
            Outcome::Number(Number::Sum(sum.into()))
        }
        HashCommand::Remove(Names { key, names }) => {
            count(to_change(key, common).await?.remove_fields(names.clone()).await.map_err(failed)?)
        }
        HashCommand::Get(ReadKey { key }) => {
            let get = async |key: MergingKey| {
                Ok(Outcome::Elements(Collection::Hash(key.fields().await?.into_iter().collect())))
            };
            read(key, common, get).await?
        }
    })
}

/// The library reports another type, an overflow or a full collection as a usage error or a rejection.
fn failed(error: dkvs::Error) -> Failure {
    if matches!(error, dkvs::Error::Usage(_) | dkvs::Error::Rejected(_)) {
        Failure::Unsuitable(error.to_string())
    } else {
        error.into()
    }
}

fn count(elements: u64) -> Outcome {
    Outcome::Number(Number::Count(elements))
}

async fn to_change(ChangedKey { key, ttl }: &ChangedKey, common: &Common) -> Result<MergingKey, Failure> {
    dkvs::check_key(key)?;
    Ok(Cluster::open(common).await?.merging(key).ttl(*ttl))
}
