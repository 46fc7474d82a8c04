//! Helps a person whose key is not found: its name may be that of the other kind of key, or be in another database.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use dkvs::Client;
use dkvs::register::DATABASES;
use dkvs::register::RegisterError;
use futures::future::join_all;
use tokio::time::timeout;

use crate::args::Common;
use crate::failure::Failure;

/// The answer is known already, so the search may delay it only briefly.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);

/// Adds to a "not found" where else the name has a value. Scripts get no hint, and do not pay for the search.
pub(crate) async fn with_hint(failure: Failure, client: &Client, key: &Bytes, common: &Common) -> Failure {
    if common.json || !io::stderr().is_terminal() {
        return failure;
    }
    let has_asked_for_register = matches!(failure, Failure::NoRegister);
    let search = async {
        if has_asked_for_register && has_quorum_key(client, key).await {
            return Some("a quorum key has this name: read it with 'dkvs-client get'".into());
        }
        let db = database_with(client, key).await?;
        Some(format!("a register has this name: read it with 'dkvs-client register get --db {db}'"))
    };
    match timeout(SEARCH_TIME_MAX, search).await {
        Ok(Some(hint)) => Failure::Elsewhere { not_found: Box::new(failure), hint },
        Ok(None) | Err(_) => failure,
    }
}

async fn has_quorum_key(client: &Client, key: &Bytes) -> bool {
    client.get(key.clone()).await.is_ok_and(|got| got.latest().is_some())
}

/// The first database in which a register of this name has a value.
async fn database_with(client: &Client, key: &Bytes) -> Option<u8> {
    let ask = async |db| match client.register(db, key.clone()).get().await {
        Ok(Some(_)) | Err(RegisterError::Rejected(_)) => Some(db),
        Ok(None) | Err(_) => None,
    };
    join_all((0..DATABASES).map(ask)).await.into_iter().flatten().next()
}
