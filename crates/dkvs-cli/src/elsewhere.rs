//! Tells the user what a name really is, when a read has found no such key, or a key of another kind. A *hint* here is
//! such a message, and has nothing to do with hinted handoff.
//!
//! Quorum keys, partition keys and each database are separate [spaces](Space) of names. Searching them all takes a read
//! in each that has keys, so only `explain` and people at terminals pay for it. A hint changes neither stdout nor the
//! exit status.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ErrorKind, Got, Numbering};
use dkvs_browse::{KeyKind, Space, Summary};
use dkvs_bulk::terminal::note;
use dkvs_core::item::ItemName;
use dkvs_json::SummaryJson;
use futures::StreamExt;
use futures::future::join_all;
use serde_json::{Value as Json, json};
use tokio::time::timeout;

use crate::args::Common;
use crate::describe::{description, list_command, read_command};
use crate::failure::Failure;

/// The time limit of a search. The operation's result is already known, so even with a long `--timeout` the search may
/// delay it only briefly.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(5);

/// The time limit for the servers' counts of keys. A search without them only reads more spaces.
const COUNTS_TIME_MAX: Duration = Duration::from_millis(500);

/// The keys with the same name in different spaces.
#[derive(Default)]
pub(crate) struct Namesakes {
    found: Vec<(Space, Summary)>,
    /// Whether each space that was searched has answered.
    pub(crate) is_complete: bool,
}

impl Namesakes {
    /// Searches all spaces other than `except`. For an item, it searches for the partition key.
    pub(crate) async fn everywhere(client: &Client, key: &Bytes, except: Option<Space>) -> Self {
        let mut spaces = spaces_in_use(client, search_time(client)).await;
        spaces.retain(|space| Some(*space) != except);
        let name =
            ItemName::of(key).map_or_else(|| key.clone(), |item| Bytes::copy_from_slice(item.partition_key));
        Self::within(client, &name, &spaces).await
    }

    pub(crate) async fn within(client: &Client, key: &Bytes, spaces: &[Space]) -> Self {
        Self::search(client, key, spaces, search_time(client)).await
    }

    /// Searches briefly where a newcomer's key most likely is: among the partition keys, and in Redis database 0.
    async fn nearby(client: &Client, key: &Bytes) -> Self {
        let time = brief_search_time(client);
        learn_numbering(client, time).await;
        let db0 = client.numbering().served(0).map(Space::from);
        Self::search(client, key, &Vec::from_iter([Space::Items].into_iter().chain(db0)), time).await
    }

    async fn search(client: &Client, key: &Bytes, spaces: &[Space], time: Duration) -> Self {
        let ask = async |space: &Space| {
            timeout(time, dkvs_browse::Browser::new(client, *space).summary(key.clone())).await
        };
        let answers = join_all(spaces.iter().map(ask)).await;
        let mut namesakes = Self { found: Vec::new(), is_complete: true };
        for (space, answer) in spaces.iter().zip(answers) {
            match answer {
                // The read has found only deleted items, and has not reached the end.
                Ok(Ok(Some(Summary { kind: KeyKind::Items, count: Some(0), .. }))) => {
                    namesakes.is_complete = false;
                }
                Ok(Ok(summary)) => namesakes.found.extend(summary.map(|summary| (*space, summary))),
                // The space cannot have such a name, or the cluster has no such space.
                Ok(Err(error)) if error.kind() == ErrorKind::Invalid => {}
                Ok(Err(_)) | Err(_) => namesakes.is_complete = false,
            }
        }
        namesakes
    }

    pub(crate) fn kind_in(&self, space: Space) -> Option<KeyKind> {
        self.found.iter().find(|(found_in, _)| *found_in == space).map(|(_, summary)| summary.kind)
    }

    /// Prints to stderr what each key is, and how to read it.
    pub(crate) fn note(&self, common: &Common) {
        if !self.found.is_empty() {
            note(&self.hint(common));
        }
    }

    /// Like [`Self::note`], but the text is printed after the message of `failure`.
    pub(crate) fn added_to(&self, failure: Failure, common: &Common) -> Failure {
        if self.found.is_empty() {
            return failure;
        }
        Failure::WithHint { cause: Box::new(failure), hint: self.hint(common) }
    }

    pub(crate) fn json(&self, common: &Common) -> Vec<Json> {
        let object = |(space, summary): &(Space, Summary)| {
            let mut object = json!(SummaryJson::of(summary));
            object["space"] = space.name().into();
            object["command"] = read_command(*space, summary, common).into();
            object
        };
        self.found.iter().map(object).collect()
    }

    fn hint(&self, common: &Common) -> String {
        let hints: Vec<_> =
            self.found.iter().map(|(space, summary)| description(*space, summary, common)).collect();
        hints.join("\n")
    }
}

/// Whether a person reads stderr.
pub(crate) fn is_for_person(common: &Common) -> bool {
    !common.json && io::stderr().is_terminal()
}

/// The failure of a `get` or `item get` that has found no value.
pub(crate) async fn missing_key(got: Box<Got>, client: &Client, key: &Bytes, common: &Common) -> Failure {
    let is_item = ItemName::of(key).is_some();
    // Stand-ins have answered only if owners are down, and the search would then just wait for those owners.
    let namesakes = if common.json || !got.stand_ins().is_empty() {
        Namesakes::default()
    } else if is_for_person(common) {
        Namesakes::everywhere(client, key, (!is_item).then_some(Space::Keys)).await
    } else if is_item {
        Namesakes::default()
    } else {
        Namesakes::nearby(client, key).await
    };
    namesakes.added_to(Failure::NotFound(got), common)
}

/// After a `delete`, tells a person of a key with that name that it has not reached, such as one of Redis clients.
pub(crate) async fn note_left(client: &Client, key: &Bytes, common: &Common) {
    if !is_for_person(common) {
        return;
    }
    let time = brief_search_time(client);
    let mut spaces = spaces_in_use(client, time).await;
    spaces.retain(|space| *space != Space::Keys);
    let left = Namesakes::search(client, key, &spaces, time).await;
    match left.found.len() {
        0 => {}
        1 => note(&format!("another key with this name was not deleted:\n{}", left.hint(common))),
        _ => note(&format!("other keys with this name were not deleted:\n{}", left.hint(common))),
    }
}

/// The failure of a `register get` that has found no value.
pub(crate) async fn missing_register(client: &Client, db: u8, key: &Bytes, common: &Common) -> Failure {
    if !is_for_person(common) {
        return Failure::NoRegister;
    }
    Namesakes::everywhere(client, key, Some(Space::Database(db))).await.added_to(Failure::NoRegister, common)
}

/// If a read has failed because its key is of another kind, adds a hint with that kind.
pub(crate) async fn with_kind(
    failure: Failure,
    client: &Client,
    space: Space,
    key: &Bytes,
    common: &Common,
) -> Failure {
    if common.json || !matches!(failure, Failure::Unsuitable(_) | Failure::IsStream(_)) {
        return failure;
    }
    Namesakes::within(client, key, &[space]).await.added_to(failure, common)
}

/// After a read that shows a missing key as empty or as 0, notes in which other spaces the name exists.
pub(crate) async fn note_if_missing(client: &Client, space: Space, key: &Bytes, common: &Common) {
    if is_for_person(common) {
        let namesakes = Namesakes::everywhere(client, key, None).await;
        if namesakes.kind_in(space).is_none() {
            namesakes.note(common);
        }
    }
}

/// After a listing, names the commands that list the other spaces with keys.
pub(crate) async fn note_other_spaces(
    client: &Client,
    listed: Space,
    prefix: &[u8],
    is_empty: bool,
    common: &Common,
) {
    if !is_for_person(common) {
        return;
    }
    let (time, opening) = if is_empty {
        (search_time(client), "no such keys, but the cluster has")
    } else {
        (brief_search_time(client), "the cluster also has")
    };
    let command_if_used = async |space| {
        let first = timeout(time, dkvs_browse::Browser::new(client, space).names().next()).await;
        matches!(first, Ok(Some(Ok(_)))).then(|| list_command(space, prefix, common))
    };
    let others =
        spaces_in_use(client, search_time(client)).await.into_iter().filter(|space| *space != listed);
    let commands = join_all(others.map(command_if_used)).await;
    let commands: Vec<_> = commands.into_iter().flatten().collect();
    if !commands.is_empty() {
        note(&format!("{opening} other kinds or databases. Try:\n  {}", commands.join("\n  ")));
    }
}

/// The spaces that may have keys. `numbering_time` limits the wait for the cluster's numbering.
async fn spaces_in_use(client: &Client, numbering_time: Duration) -> Vec<Space> {
    let time = brief_search_time(client).min(COUNTS_TIME_MAX);
    learn_numbering(client, numbering_time).await;
    let databases = client.driver().databases_with_keys(time).await;
    [Space::Keys, Space::Items].into_iter().chain(databases.into_iter().map(Space::from)).collect()
}

/// A client that has its ring from a file may not know the numbering yet.
async fn learn_numbering(client: &Client, time: Duration) {
    if client.numbering() == Numbering::Undecided {
        let _is_latest = timeout(time, client.refresh()).await;
    }
}

fn search_time(client: &Client) -> Duration {
    client.timeout().min(SEARCH_TIME_MAX)
}

/// A shorter time limit, for a hint that the user probably does not need.
fn brief_search_time(client: &Client) -> Duration {
    (client.timeout() / 10).min(SEARCH_TIME_MAX)
}
