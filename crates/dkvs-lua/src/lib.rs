//! The Lua 5.1 sandbox behind `EVAL`. It knows no keys, connections or threads: commands go to a [`Host`].
//!
//! Scripts of all clients share one VM, inside the server's process. Three rules make that safe:
//!
//! - **A script leaves nothing behind.** It sees globals and libraries only through read-only proxies
//!   (`environment`, `proxy`). Settings such as the random seed last for one execution.
//! - **All work is metered** (`meter`). A hook counts VM instructions, and library functions charge for their own work.
//!   Metered versions (`libraries`) replace each of Lua's C functions that a script could keep busy without bound.
//! - **A limit cannot be caught.** Each way to catch an error checks the meter first (`errors`, `prelude.lua`). A VM
//!   that has exceeded a limit is discarded.
//!
//! The sandbox also needs two fixes that the crate `lua-src` has made to Lua 5.1.5: `lua_checkstack` fails without
//! throwing, and vararg calls reserve enough stack (CVE-2014-5461).
//!
//! Replies and error texts are those of Redis 7.2.

mod cache;
mod convert;
mod environment;
mod errors;
mod host;
mod libraries;
mod meter;
mod native;
mod number;
mod proxy;
mod publishing;
mod rand48;
mod register;
mod script;
mod settings;
mod short_values;
#[cfg(test)]
mod tests;
mod vm;

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use dkvs_resp::{Reply, Version};

pub use self::cache::{SHA_LEN, ScriptCache};
pub use self::host::Host;
pub use self::meter::DATA_LEN_PER_ALLOWANCE;
use self::meter::{CPU_TIME_MAX, Meter};
pub use self::script::Script;
use self::vm::Vm;

/// Runs scripts, one at a time, on a thread with [`STACK_LEN`](dkvs_commands::transaction::STACK_LEN) bytes of stack.
pub struct Sandbox {
    vm: Option<Vm>,
    cpu_time_max: Duration,
}

impl Default for Sandbox {
    /// The VM is built on first use.
    fn default() -> Self {
        Self { vm: None, cpu_time_max: CPU_TIME_MAX }
    }
}

impl Sandbox {
    /// Lends out the sandbox of this thread.
    pub fn of_this_thread<T>(work: impl FnOnce(&mut Self) -> T) -> T {
        thread_local!(static SANDBOX: RefCell<Sandbox> = RefCell::default());
        SANDBOX.with_borrow_mut(work)
    }

    /// Checks the syntax and the shebang. The error text starts with a Redis error code, such as `ERR`.
    /// The outer error is a limit of the sandbox, and the inner one a mistake in the script.
    pub fn compile(&mut self, script: &Script) -> Result<Result<(), String>, String> {
        self.with_vm(|vm| vm.compile(script))
    }

    /// Runs a script. `Ok` is the client's reply, which may be an error; the script's writes are kept. `Err` means that
    /// the script exceeded a limit or the host ended it, so its writes must be rolled back.
    pub fn run(
        &mut self,
        script: &Script,
        keys: &[Bytes],
        arguments: &[Bytes],
        version: Version,
        host: &mut dyn Host,
    ) -> Result<Reply, String> {
        self.with_vm(|vm| vm.run(script, keys, arguments, version, host))
    }

    /// Runs `work` on the VM, and drops the VM after a limit or a panic, which may leave it inconsistent. The VM
    /// survives a stop by the host, which is routine: it happens whenever a command needs a page that the front end has
    /// not cached.
    fn with_vm<T>(&mut self, work: impl FnOnce(&mut Vm) -> Result<T, String>) -> Result<T, String> {
        let mut vm = match self.vm.take() {
            Some(vm) => vm,
            None => Vm::new(Meter::new(self.cpu_time_max))
                .map_err(|error| format!("ERR Lua failed to start: {error}"))?,
        };
        let outcome = work(&mut vm);
        if outcome.is_ok() || vm.meter().resume() {
            self.vm = vm.recycle();
        }
        outcome
    }
}
