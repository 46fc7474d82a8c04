//! `counter`, `members` and `hash`: quorum keys that merge. Their output has the forms of `register`.

use std::io::Write;

use dkvs::register::Collection;
use dkvs::{Bytes, MergingKey};
use dkvs_commands::Readable;
use serde::Serialize;
use serde_json::json;

use crate::args::Common;
use crate::args::merging::{
    ChangedKey, CounterCommand, HashCommand, MembersCommand, MergingOp, Names, ReadKey,
};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::Output;
use crate::register::{show, show_collection};

/// With the name of its field in JSON.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Number {
    Sum(i128),
    Count(u64),
}

/// A `serde_json::Value` holds no number beyond 64 bits.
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

pub(crate) async fn run(
    op: &MergingOp,
    common: &Common,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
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

async fn counter(command: &CounterCommand, common: &Common) -> Result<Outcome, Failure> {
    let sum = match command {
        CounterCommand::Add { key, by } => to_change(key, common).await?.add(by.amount).await?.into(),
        CounterCommand::Get(ReadKey { key }) => open(key, common).await?.wide_count().await?,
    };
    Ok(Outcome::Number(Number::Sum(sum)))
}

async fn members(command: &MembersCommand, common: &Common) -> Result<Outcome, Failure> {
    Ok(match command {
        MembersCommand::Add(Names { key, names }) => {
            count(to_change(key, common).await?.add_members(names.clone()).await?)
        }
        MembersCommand::Remove(Names { key, names }) => {
            count(to_change(key, common).await?.remove_members(names.clone()).await?)
        }
        MembersCommand::Get(ReadKey { key }) => {
            Outcome::Elements(Collection::Set(open(key, common).await?.members().await?))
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
            count(to_change(key, common).await?.set_fields(fields).await?)
        }
        HashCommand::Add { key, field, by } => {
            let sum = to_change(key, common).await?.add_to_field(field.clone(), by.amount).await?;
            Outcome::Number(Number::Sum(sum.into()))
        }
        HashCommand::Remove(Names { key, names }) => {
            count(to_change(key, common).await?.remove_fields(names.clone()).await?)
        }
        HashCommand::Get(ReadKey { key }) => {
            let fields = open(key, common).await?.fields().await?;
            Outcome::Elements(Collection::Hash(fields.into_iter().collect()))
        }
    })
}

fn count(elements: u64) -> Outcome {
    Outcome::Number(Number::Count(elements))
}

async fn to_change(ChangedKey { key, ttl }: &ChangedKey, common: &Common) -> Result<MergingKey, Failure> {
    Ok(open(key, common).await?.ttl(*ttl))
}

async fn open(key: &Bytes, common: &Common) -> Result<MergingKey, Failure> {
    dkvs::check_key(key)?;
    Ok(Cluster::open(common).await?.merging(key))
}
