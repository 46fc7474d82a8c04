//! A *plan* expresses a Redis command as *operations*, each a command on a single key.
//!
//! A plan says what to run and how to build the reply, but not where. Its operations run in order within a transaction,
//! if one register holds all their keys. Otherwise they run concurrently: on registers, on the results of quorum reads,
//! or as edits of keys that merge.

use std::collections::HashMap;
use std::iter;

use bytes::Bytes;
use dkvs_commands::{Class, Command, Items, Reply as OperationReply, Shape, double_text};
use dkvs_resp::{Grouping, Packed, Reply};
use dkvs_transaction::failure::Failure;
use smallvec::{SmallVec, smallvec};

use crate::front_end::FrontEnd;

/// A reply with more items stays *packed*, in one buffer, until it is sent.
const UNPACKED_ITEMS_MAX: usize = 1_024;

/// A reply whose items have more than this many bytes is built on a worker.
const INLINE_ITEMS_LEN_MAX: usize = 512 << 10;

/// A command's operations, and the function that builds its reply. All operations run, even after one has failed, and
/// `finish` decides on the reply. Only an operation that exceeds a limit of DKVS aborts and rolls back a transaction.
pub(crate) struct Plan {
    /// The operations have either distinct keys, or all the same key. Only reads of streams may mix the two.
    pub(crate) operations: SmallVec<[KeyOperation; 1]>,
    pub(crate) finish: Finish,
}

pub(crate) struct KeyOperation {
    pub(crate) key: Bytes,
    pub(crate) command: Command,
    /// How often the command names the key.
    pub(crate) count: usize,
}

/// Builds the command's reply from the replies of its operations.
pub(crate) type Finish = Box<dyn FnOnce(&[OperationReply]) -> Result<Reply, Failure> + Send>;

/// A command's keys or fields without duplicates, because two reads of one key could see different values.
pub(crate) struct Distinct {
    pub(crate) names: Vec<Bytes>,
    /// How often each name occurs in the command.
    pub(crate) counts: Vec<usize>,
    /// For each key of the command, its index in `names`.
    pub(crate) indices: Vec<usize>,
}

impl Plan {
    /// A plan with a single operation.
    pub(crate) fn one(
        key: &Bytes,
        command: Command,
        finish: impl FnOnce(&OperationReply) -> Result<Reply, Failure> + Send + 'static,
    ) -> Self {
        let operations = smallvec![KeyOperation { key: key.clone(), command, count: 1 }];
        Self { operations, finish: Box::new(|replies| finish(&replies[0])) }
    }

    /// Runs `command` once on each key. `finish` gets a reply for each of `keys`, in their order.
    pub(crate) fn each(
        keys: &[Bytes],
        command: &Command,
        finish: impl FnOnce(Vec<&OperationReply>) -> Result<Reply, Failure> + Send + 'static,
    ) -> Self {
        let Distinct { names, counts, indices } = Distinct::of(keys);
        let operation = |(key, count)| KeyOperation { key, command: command.clone(), count };
        Self {
            operations: names.into_iter().zip(counts).map(operation).collect(),
            finish: Box::new(move |replies| finish(indices.iter().map(|index| &replies[*index]).collect())),
        }
    }

    /// Whether the plan needs no consensus, so that keys that merge can run it.
    pub(crate) fn merges(&self) -> bool {
        !self.needs_transaction() && self.operations.iter().all(|operation| operation.command.merges())
    }

    /// Whether the plan has several operations on one key. They run as one transaction.
    pub(crate) fn needs_transaction(&self) -> bool {
        self.operations.len() > 1 && self.operations.windows(2).all(|pair| pair[0].key == pair[1].key)
    }

    pub(crate) fn is_read(&self) -> bool {
        self.operations.iter().all(|operation| operation.command.class() == Class::Read)
    }
}

impl Distinct {
    pub(crate) fn of(keys: &[Bytes]) -> Self {
        let mut names = Vec::new();
        let mut counts = Vec::new();
        let mut known = HashMap::with_capacity(keys.len());
        let index_of = |key| {
            let index = *known.entry(key).or_insert_with(|| {
                names.push(Bytes::clone(key));
                counts.push(0);
                names.len() - 1
            });
            counts[index] += 1;
            index
        };
        let indices = keys.iter().map(index_of).collect();
        Self { names, counts, indices }
    }
}

/// Makes a plan's reply, on a worker if that may take long: `LCS`, `SINTER` and the like combine whole values, and a
/// long reply may have millions of items.
pub(crate) async fn finished(
    front_end: &FrontEnd,
    finish: Finish,
    replies: impl AsRef<[OperationReply]> + Send + 'static,
) -> Result<Reply, Failure> {
    let takes_long = |reply: &OperationReply| {
        matches!(reply, OperationReply::Whole(Some(_)))
            || matches!(reply, OperationReply::Items(_, items) if items.bytes().len() > INLINE_ITEMS_LEN_MAX)
    };
    if replies.as_ref().iter().any(takes_long) {
        Box::pin(front_end.workers.run(move || finish(replies.as_ref()))).await?
    } else {
        finish(replies.as_ref())
    }
}

/// Converts an operation's reply to a RESP reply.
pub(crate) fn answer(reply: &OperationReply) -> Result<Reply, Failure> {
    Ok(match reply {
        OperationReply::Ok => Reply::OK,
        OperationReply::Nil | OperationReply::Whole(None) | OperationReply::Timed(None, _) => Reply::Null,
        OperationReply::Integer(number) => Reply::Integer(*number),
        OperationReply::Bulk(bytes) => Reply::Bulk(bytes.clone()),
        OperationReply::Whole(Some(value)) | OperationReply::Timed(Some(value), _) => {
            Reply::Bulk(value.bytes.clone())
        }
        OperationReply::Clocked(read) => {
            read.value.clone().map_or(Reply::Null, |value| Reply::Bulk(value.bytes))
        }
        OperationReply::Kind(kind) => Reply::Status(kind.map_or("none", |kind| kind.name()).into()),
        OperationReply::Error(error) => return Err((*error).into()),
        OperationReply::NilArray => Reply::NullArray,
        OperationReply::Double(number) => Reply::Double((*number).into()),
        OperationReply::Items(shape, items) => shaped(*shape, items),
    })
}

fn shaped(shape: Shape, items: &Items) -> Reply {
    let grouping = match shape {
        Shape::Array => Grouping::Array,
        Shape::Set => Grouping::Set,
        Shape::Map => Grouping::Map,
        Shape::Pairs => Grouping::Pairs,
        // The reply to a scan is short enough to unpack.
        Shape::Page | Shape::Part => return unpacked(shape, items),
    };
    if items.iter().nth(UNPACKED_ITEMS_MAX).is_some() {
        Reply::Packed(Box::new(Packed::new(grouping, items.clone())))
    } else {
        unpacked(shape, items)
    }
}

fn unpacked(shape: Shape, items: &Items) -> Reply {
    let mut replies = Reply::unpack(items).map(|reply| match (reply, shape) {
        (Reply::Integer(cursor), Shape::Part) => Reply::text(cursor.to_string()),
        (Reply::Double(score), Shape::Page | Shape::Part) => Reply::text(double_text(score)),
        (reply, _) => reply,
    });
    let pair = || replies.next().zip(replies.next());
    match shape {
        Shape::Map => Reply::Map(iter::from_fn(pair).collect()),
        Shape::Pairs => Reply::Pairs(iter::from_fn(pair).collect()),
        Shape::Array => Reply::Array(replies.collect()),
        Shape::Set => Reply::Set(replies.collect()),
        Shape::Part => {
            Reply::Array(vec![replies.next().unwrap_or(Reply::Null), Reply::Array(replies.collect())])
        }
        Shape::Page => Reply::Array(vec![Reply::text("0"), Reply::Array(replies.collect())]),
    }
}
