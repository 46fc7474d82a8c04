//! Keeps one version of a tree at all its owners, for a download of any length.
//!
//! A *pin* keeps an owner from deleting a replaced tree. It ends ten seconds after its last use. A download may pause
//! for longer, as when its program blocks on a pipe. So a thread with a client of its own renews the pins. Since all
//! owners have a pin, the download survives a failover.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::partition_of;
use dkvs_net::join::join_all;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::pages::ReadPages;
use dkvs_proto::page::PageId;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::driver::Driver;
use crate::register::RegisterDriver;

/// The interval between renewals. It is slightly shorter than the time after which a newly started server begins to
/// delete replaced trees.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

/// The handle of the renewing thread. The pins are renewed until this is dropped.
pub(super) struct PinKeeper {
    _stop: oneshot::Sender<()>,
}

impl PinKeeper {
    /// Starts the thread. If that fails, only the download's own requests renew a pin.
    pub(super) fn start(register: &RegisterDriver, root: PageId) -> Self {
        let ring = register.driver.ring();
        let servers = Vec::from_iter(ring.servers().iter().map(|entry| entry.name.to_string())).join(",");
        let config = register.driver.config().clone();
        let register = register.clone();
        let renew = async move {
            let driver = loop {
                match Driver::connect_with(&servers, config.clone()).await {
                    Ok(driver) => break driver,
                    Err(_) => sleep(RENEWAL_PAUSE).await,
                }
            };
            let register = RegisterDriver { driver, ..register };
            loop {
                // An owner that is down must not delay the others' renewals.
                let _ = tokio::join!(timeout(RENEWAL_PAUSE, register.pin_at_all(root)), sleep(RENEWAL_PAUSE));
            }
        };
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
                return;
            };
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = renew => {}
                }
            });
        };
        if let Err(error) = thread::Builder::new().name("dkvs-pins".into()).spawn(run) {
            tracing::debug!(%error, "cannot start the thread that renews the pins of a download");
        }
        Self { _stop: stop }
    }
}

impl RegisterDriver {
    async fn pin_at_all(&self, root: PageId) {
        let snapshot = self.driver.snapshot();
        let request =
            ReadPages { name: self.name.clone(), pin: Some(root), ids: Vec::new(), prefetch: Bytes::new() };
        let owners = snapshot.ring.group(partition_of(&self.name)).owners.iter();
        join_all(
            owners.map(|owner| self.call_owner(&snapshot, *owner, ClientRequest::ReadPages(request.clone()))),
        )
        .await;
    }
}
