//! Authorization: the minimum role that a caller's credential needs for each request.

use dkvs_auth::Role;
use dkvs_proto::message::admin::AdminRequest;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::front_end::FrontEndAsk;
use dkvs_proto::message::register::{Action, Order};
use dkvs_proto::message::{Refusal, Request};

pub(super) fn permit(role: Role, request: &Request) -> Result<(), Refusal> {
    let needed = match request {
        Request::Client(
            ClientRequest::Get(..)
            | ClientRequest::Read(_)
            | ClientRequest::List(..)
            | ClientRequest::ReadRun(_)
            | ClientRequest::ReadRange(_)
            | ClientRequest::ReadPages(_)
            | ClientRequest::LargestCollections
            | ClientRequest::ReadMany(_)
            | ClientRequest::ReadRegisters(_)
            | ClientRequest::Watch(_)
            | ClientRequest::CheckContext { .. },
        )
        | Request::Admin(AdminRequest::Ring | AdminRequest::Scan { .. }) => Role::Read,
        // A backup has the revoked names, and needs only the role read.
        Request::Admin(AdminRequest::Revoked) => Role::Read,
        Request::Client(
            ClientRequest::Put(..)
            | ClientRequest::Edit(_)
            | ClientRequest::WriteRun(_)
            | ClientRequest::OutcomesSoFar(_)
            | ClientRequest::WritePages(..),
        ) => Role::Write,
        Request::Client(ClientRequest::FrontEnd(ask)) if ask.is_publish() => Role::Write,
        Request::Client(ClientRequest::FrontEnd(
            FrontEndAsk::Activity
            | FrontEndAsk::LongSteps
            | FrontEndAsk::KillScript(_)
            | FrontEndAsk::HeldUp(_)
            | FrontEndAsk::Forward(_)
            | FrontEndAsk::Relay(_)
            | FrontEndAsk::Scripts { .. },
        )) => Role::Admin,
        Request::Client(ClientRequest::FrontEnd(_)) => Role::Read,
        // Only front ends send barriers, and front ends have the admin role.
        Request::Client(ClientRequest::Barrier(_)) => Role::Admin,
        Request::Client(ClientRequest::Propose(propose)) => {
            let needed = |order: &Order| match order.action {
                Action::Read(_) => Role::Read,
                Action::Change { .. }
                | Action::ChangeAbove { .. }
                | Action::Commit { .. }
                | Action::ReserveStored { .. }
                | Action::ReserveLong { .. }
                | Action::Release(_) => Role::Write,
                // Front ends ask for it, when `WAIT` finds an owner behind.
                Action::Settle => Role::Admin,
            };
            propose.orders.iter().map(needed).max().unwrap_or(Role::Read)
        }
        Request::Admin(
            AdminRequest::Status
            | AdminRequest::Lag
            | AdminRequest::Activity
            | AdminRequest::DiskCapacity
            | AdminRequest::Memory
            | AdminRequest::EvictionGoal(_)
            | AdminRequest::Explain { .. }
            | AdminRequest::Cluster
            | AdminRequest::Change(_)
            | AdminRequest::Recover { .. }
            | AdminRequest::Registers
            | AdminRequest::RegisterCounts
            | AdminRequest::ExplainRegister { .. }
            | AdminRequest::RecoverRegisters { .. }
            | AdminRequest::Renumber { .. }
            | AdminRequest::Revoke(_)
            | AdminRequest::OldNumbers,
        ) => Role::Admin,
        Request::Replica(_) => Role::Server,
    };
    let refusal = || Refusal::Invalid(format!("this takes a credential with the role {needed}, not {role}"));
    if role >= needed { Ok(()) } else { Err(refusal()) }
}
