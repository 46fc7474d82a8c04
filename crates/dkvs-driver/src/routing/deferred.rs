//! Sends a client's batches once all tasks that are ready have added their operations.

use dkvs_net::others_first;
use futures::{StreamExt, stream};

use crate::driver::Driver;
use crate::error::QuorumKind;

/// A guard for the open batches. If the runtime drops the sending task, the guard drops the batches, so that their
/// operations notice and continue alone.
struct Unsent<B> {
    driver: Option<Driver>,
    take: fn(&Driver) -> B,
}

impl Driver {
    /// Spawns a task that takes and sends the open batches, so that no operation waits for another one to be polled.
    /// Call this when the first operation is added.
    pub(crate) fn send_soon<B, F>(&self, kind: QuorumKind, take: fn(&Self) -> B, send: fn(Self, B::Item) -> F)
    where
        B: IntoIterator<IntoIter: Send, Item: Send> + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let unsent = Unsent { driver: Some(self.clone()), take };
        self.window(kind).runtime.spawn(async move {
            others_first().await;
            let Some(driver) = unsent.into_client() else { return };
            let batches = take(&driver).into_iter();
            stream::iter(batches).for_each_concurrent(None, |batch| send(driver.clone(), batch)).await;
        });
    }
}

impl<B> Unsent<B> {
    fn into_client(mut self) -> Option<Driver> {
        self.driver.take()
    }
}

impl<B> Drop for Unsent<B> {
    fn drop(&mut self) {
        if let Some(driver) = &self.driver {
            drop((self.take)(driver));
        }
    }
}
