//! Authorization of a credential that is limited to some databases: the keys that each request touches.
//!
//! All registers share the caches of pages, which know a page by its id alone. So such a caller may not write pages,
//! whose ids it would choose, and gets only those that its register has on the disk.

use dkvs_auth::DatabaseLimit;
use dkvs_commands::Command;
use dkvs_core::keyspace::Keyspace;
use dkvs_proto::message::admin::AdminRequest;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::register::Action;
use dkvs_proto::message::run::{ReadRun, RunNames};
use dkvs_proto::message::watch::Interest;
use dkvs_proto::message::{Refusal, Request};

/// Checks that a request touches only keys within the limit. A batch is refused as a whole.
pub(super) fn confine(limit: DatabaseLimit, request: &Request) -> Result<(), Refusal> {
    let keys = |keyspace| {
        if limit.allows(keyspace) { Ok(()) } else { Err(Refusal::Invalid(limit.refusal_of(keyspace))) }
    };
    let beyond = || Err(Refusal::Invalid(limit.refusal("requests about all databases")));
    let no_pages = || Err(Refusal::Invalid(limit.refusal("uploads, as of a collection above 1 MiB")));
    let register = |name: &[u8]| name.first().map_or_else(beyond, |db| keys(Keyspace::stored(*db)));
    let request = match request {
        Request::Client(request) => request,
        Request::Admin(AdminRequest::Ring) => return Ok(()),
        Request::Admin(AdminRequest::Scan { .. }) => return keys(Keyspace::Quorum),
        Request::Admin(_) | Request::Replica(_) => return beyond(),
    };
    match request {
        ClientRequest::Put(..)
        | ClientRequest::Get(..)
        | ClientRequest::Edit(_)
        | ClientRequest::Read(_)
        | ClientRequest::ReadMany(_)
        | ClientRequest::ReadRange(_)
        | ClientRequest::CheckContext { .. } => keys(Keyspace::Quorum),

        ClientRequest::ReadRegisters(read) => read.names.iter().try_for_each(|name| register(name)),
        ClientRequest::Propose(propose) if propose.orders.iter().any(|order| has_pages(&order.action)) => {
            no_pages()
        }
        ClientRequest::Propose(propose) => propose.orders.iter().try_for_each(|order| register(&order.name)),
        ClientRequest::ReadPages(read) => register(&read.name),
        ClientRequest::WritePages(..) => no_pages(),

        ClientRequest::List(_, names) | ClientRequest::ReadRun(ReadRun { names, .. }) => match *names {
            RunNames::Keys | RunNames::Items => keys(Keyspace::Quorum),
            RunNames::Registers(db) => keys(Keyspace::stored(db)),
        },
        ClientRequest::WriteRun(run) if run.are_registers => {
            run.writes.iter().try_for_each(|write| register(&write.key))
        }
        ClientRequest::WriteRun(_) => keys(Keyspace::Quorum),
        ClientRequest::Watch(watch) => watch.add.iter().try_for_each(|(_, interest)| match interest {
            Interest::Key(_) => keys(Keyspace::Quorum),
            Interest::Register { name, .. } => register(name),
        }),

        // These name no database. A client that gets no outcomes so far waits for its whole batch.
        ClientRequest::OutcomesSoFar(_)
        | ClientRequest::LargestCollections
        | ClientRequest::Barrier(_)
        | ClientRequest::FrontEnd(_) => beyond(),
    }
}

/// Whether an action stores pages that its client has made.
fn has_pages(action: &Action) -> bool {
    match action {
        Action::Change { command, .. }
        | Action::ChangeAbove { command, .. }
        | Action::Commit { command, .. } => {
            matches!(Command::decode(command), Some(Command::Graft(_)))
        }
        Action::Read(_)
        | Action::ReserveStored { .. }
        | Action::ReserveLong { .. }
        | Action::Release(_)
        | Action::Settle => false,
    }
}
