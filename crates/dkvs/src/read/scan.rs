//! Asks owners for their parts of a range or a listing.

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallOptions;
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use tokio::time::Instant;

use crate::client_core::{ClientCore, NONSENSE, silent};
use crate::error::{Error, OwnerReport, QuorumKind};
use crate::snapshot::Snapshot;

impl ClientCore {
    /// Asks one owner for its part of a listing or a range. The outer error means that the owner has another view.
    pub(crate) async fn ask_owner(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        request: ClientRequest,
        deadline: Instant,
        has_alternative: bool,
    ) -> Result<Result<ClientAnswer, OwnerReport>, Error> {
        let silence = Some(self.silence(deadline.saturating_duration_since(Instant::now())));
        let options = CallOptions { silence, ..CallOptions::until(deadline) };
        let answered = self.call_extended(snapshot, owner, request, options, has_alternative, None).await;
        Ok(match answered.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
                let (_, error) = snapshot.failed(owner, QuorumKind::Read, failure);
                if matches!(error, Error::WrongRing { .. }) {
                    return Err(error);
                }
                Err(OwnerReport::Failed(error.reason()))
            }
            Ok(Answer::Client(answer)) => Ok(answer),
            Ok(_) => Err(OwnerReport::Failed(NONSENSE.into())),
            Err(error) => {
                snapshot.suspect(owner);
                Err(silent(&error))
            }
        })
    }
}
