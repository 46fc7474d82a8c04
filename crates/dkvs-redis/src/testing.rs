//! Entry points for the simulator and the fuzz targets. They are not part of the public API.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::Client;
use dkvs_commands::Slot;
use dkvs_commands::transaction::{AttemptPages, FetchedPages, WorkingCopy};
use dkvs_commands::tree::PageLimits;
use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_lua::Script;
use dkvs_metrics::Budget;
use dkvs_proto::page::PageIds;
use dkvs_resp::{Reply, Version};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::Procedure;
pub use dkvs_transaction::machine::Machine;
use dkvs_transaction::{machine, procedure_limits};
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio_util::sync::CancellationToken;

use crate::command_stats::CommandStats;
use crate::commands::relayed::ScriptCall;
use crate::commands::table;
use crate::config::Config;
pub use crate::connection::transport::ByteStream;
use crate::connection::transport::Transport;
use crate::front_end::FrontEnd;
use crate::listener::{Accepted, serve_all};
use crate::pubsub::Subscriptions;
use crate::scripts::Invocation;

/// The stack that [`run_script`] needs.
pub const STACK_LEN: usize = dkvs_commands::transaction::STACK_LEN;

/// Like [`serve`](crate::serve), on a simulated machine. `connections` arrive at `local`, each with its client's
/// address.
pub async fn serve(
    machine: Arc<dyn Machine>,
    local: SocketAddr,
    connections: BoxStream<'static, io::Result<(Box<dyn ByteStream>, SocketAddr)>>,
    client: Client,
    config: Config,
    stop: CancellationToken,
) {
    machine::simulate(machine);
    let accepted = connections.map(move |accepted| {
        accepted.map(|(stream, address)| Accepted { stream: Transport::Right(stream), address, local })
    });
    let front_end = FrontEnd::new(client, config, CommandStats::new(table::names()));
    serve_all(accepted.boxed(), Some(local), front_end, Vec::new(), stop).await;
}

/// Runs a script on this thread, with `slot` as the value of its only key. That value must have no pages. If it grows
/// beyond 1 MiB, only its descriptor is kept.
///
/// # Errors
/// The script exceeded a limit or touched another key, so its changes must be rolled back.
pub fn run_script(
    source: Bytes,
    key: &Bytes,
    arguments: Vec<Bytes>,
    slot: &mut Slot,
) -> Result<Reply, Reply> {
    let invocation = Invocation {
        call: ScriptCall {
            flush_right: crate::session::FlushRight::SwitchedOff,
            keys: vec![key.clone()],
            arguments,
            is_read_only: false,
            version: Version::Two,
            role: None,
            allowed: None,
            db: 1,
            seed: 0,
        },
        run_time: Default::default(),
        transcript: None,
        script: Arc::new(Script::new(source)),
        subscriptions: Arc::new(Subscriptions::new(Budget::new(0), String::new())),
        counts: None,
    };
    let limits = PageLimits { flat_len_max: VALUE_LEN_MAX, ..PageLimits::default() };
    let pages = AttemptPages::new(FetchedPages::default(), None, PageIds::default(), limits);
    let mut copy = WorkingCopy::of_register(slot.clone(), &pages);
    copy.procedure_limits = procedure_limits::short();
    let returned = invocation.run(key, &mut copy);
    (*slot, _) = copy.finish().expect("the attempt has made all pages itself").map_err(Failure::from)?;
    Ok(returned?.answer.unwrap_or_else(Into::into))
}
