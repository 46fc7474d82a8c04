//! Serves the [local links](crate::link::local) of this process's other threads.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

use super::{OnLink, Served};
use crate::link::local::{LocalCaller, LocalRequest};
use crate::rpc::server::responder::Caller;
use crate::rpc::server::{Service, Serving, Taken};

/// Serves callers until the port is closed.
pub(in crate::rpc::server) async fn accept<V: Service>(
    mut callers: UnboundedReceiver<LocalCaller>,
    serving: Rc<Serving>,
    service: Rc<V>,
) {
    let closed = serving.shared.closed.clone();
    while let Some(Some(caller)) = closed.run_until_cancelled(callers.recv()).await {
        let serving = serve(caller, serving.clone(), service.clone());
        tokio::task::spawn_local(closed.clone().run_until_cancelled_owned(serving));
    }
}

async fn serve<V: Service>(caller: LocalCaller, serving: Rc<Serving>, service: Rc<V>) {
    let LocalCaller { sender, mut requests, replies } = caller;
    let served = Served::new(sender, true, &serving);
    let from = serving.shared.socket.local_addr();
    poll_fn(|cx| {
        loop {
            while let leaving = served.take_record(cx)
                && !leaving.is_empty()
            {
                // If the caller has gone, its requests end too.
                let _ = replies.send(leaving);
            }
            let Some(arrived) = ready!(requests.poll_recv(cx)) else { return Poll::Ready(()) };
            let now = Instant::now();
            for LocalRequest { id, until, is_short_only, request } in arrived {
                let expires = serving.clock.expiry(until, now);
                let request = Arc::unwrap_or_clone(request);
                let caller = Caller::Link(OnLink::new(&served.link, is_short_only));
                // The front end has a budget for these bytes, and waits for it. A second one could only refuse them.
                serving.take(now, Taken { from, sender, id, expires, request, len: 0 }, caller, &service);
            }
            serving.wake_for_queue();
        }
    })
    .await;
}
