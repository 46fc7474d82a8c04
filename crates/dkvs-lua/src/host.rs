//! How a script's commands leave the sandbox.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dkvs_resp::Reply;
use mlua::{Function, Lua};

use crate::meter::Meter;

/// Executes a script's commands.
pub trait Host {
    /// `redis.call` and `redis.pcall`. `words` is never empty. The script can catch a `Reply::Error`. `Err` ends the
    /// script at once, and is returned by [`Sandbox::run`](crate::Sandbox::run).
    fn call(&mut self, words: &[Bytes]) -> Result<Reply, String>;

    /// `redis.acl_check_cmd`. `None` for an unknown command.
    fn is_allowed(&self, words: &[Bytes]) -> Option<bool>;

    /// Returns a random initial state for `math.random`.
    fn random(&self) -> u64;

    /// Whether a command has had a *page miss*: it needed a page of a large collection or a bundle that is not cached.
    /// The host has then returned a placeholder reply, and will discard the execution, including any error. A
    /// placeholder may keep the script in a loop, so the execution's work limit is lowered.
    fn has_page_miss(&self) -> bool;

    /// The flag that another thread sets to cancel the script. `None` if the script cannot be cancelled.
    fn cancellation(&self) -> Option<Arc<AtomicBool>> {
        None
    }

    /// Whether the script is a long step. Each command on data then resets the script's work and CPU time, and its
    /// limits grow with [its data](Self::data_len).
    fn renews_limits(&self) -> bool {
        false
    }

    /// The size of the script's arguments and of the replies to its commands on data, in bytes. Each such command
    /// increases it.
    fn data_len(&self) -> usize {
        0
    }

    /// The most memory that the host allows the script. The sandbox's own limits apply too.
    fn memory_bytes_max(&self) -> usize;
}

/// Lets functions that live as long as the VM reach a host that is borrowed for one execution. Only a scoped Lua
/// function can hold that borrow, so they call `serve`. The request and the answer bypass Lua, through the other two
/// fields.
#[derive(Default)]
pub(crate) struct HostLink {
    serve: RefCell<Option<Function>>,
    request: RefCell<Option<Request>>,
    answer: RefCell<Option<Result<Reply, String>>>,
}

pub(crate) enum Request {
    Call(Vec<Bytes>),
    /// Answered with a boolean, or null for an unknown command.
    IsAllowed(Vec<Bytes>),
}

impl HostLink {
    /// Serves requests with `host` while `run` lasts.
    pub(crate) fn connect<T>(
        &self,
        lua: &Lua,
        meter: &Meter,
        host: &mut dyn Host,
        run: impl FnOnce() -> mlua::Result<T>,
    ) -> mlua::Result<T> {
        meter.cancel_with(host.cancellation());
        let renew = |data_len| {
            meter.renew(data_len);
            lua.set_memory_limit(meter.memory_bytes_max())
        };
        if host.renews_limits() {
            renew(host.data_len())?;
        }
        lua.scope(|scope| {
            let serve = scope.create_function_mut(|_, ()| {
                let data_len = host.data_len();
                self.answer.replace(self.request.take().map(|request| match request {
                    Request::Call(words) => host.call(&words),
                    Request::IsAllowed(words) => {
                        Ok(host.is_allowed(&words).map_or(Reply::Null, Reply::Boolean))
                    }
                }));
                if host.has_page_miss() {
                    meter.limit_after_page_miss();
                } else if host.renews_limits() && host.data_len() > data_len {
                    renew(host.data_len())?;
                }
                Ok(())
            })?;
            self.serve.replace(Some(serve));
            run()
        })
    }

    /// Passes a request to the connected host. The inner error ends the script.
    pub(crate) fn ask(&self, request: Request) -> mlua::Result<Result<Reply, String>> {
        self.request.replace(Some(request));
        self.serve.borrow().as_ref().expect("scripts run only while a host is connected").call::<()>(())?;
        Ok(self.answer.take().expect("the host answers each request"))
    }
}
