//! One Lua VM: it compiles scripts, caches them, and runs them under the meter, which limits their work, CPU time and
//! memory.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_resp::{Reply, Version};
use mlua::{Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, VmState};

use crate::host::{Host, HostLink};
use crate::libraries::load;
use crate::meter::{HOOK_INSTRUCTIONS, MEMORY_BYTES_MAX, Meter};
use crate::native::{Call, Failure, NativeState, Outcome, excerpt};
use crate::register::error_handler;
use crate::settings::Settings;
use crate::{Script, convert, environment, errors, short_values};

const COMPILED_MAX: usize = 1000;
/// The heap that a VM may hold between executions. It counts against the next script's limit.
const IDLE_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Vm {
    state: Rc<NativeState>,
    globals: Table,
    xpcall: Function,
    uncaught: Function,
    /// Compiled scripts by SHA-1. A script's function has no upvalues and a fixed environment, so an execution cannot
    /// change it.
    compiled: HashMap<String, RegistryKey>,
    lua: Lua,
}

impl Vm {
    pub(crate) fn new(meter: Meter) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        let state = Rc::new(NativeState {
            meter,
            settings: Cell::new(Settings::new("", 0)),
            host: HostLink::default(),
            thrown: RefCell::new(None),
            proxies: lua.create_table()?,
            internals: lua.create_table()?,
            pcall: lua.globals().raw_get("pcall")?,
        });
        let xpcall = lua.globals().raw_get("xpcall")?;
        let uncaught = error_handler(&lua, &state, errors::uncaught)?;
        let globals = environment::build(&lua, &state)?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self { state, globals, xpcall, uncaught, compiled: HashMap::new(), lua })
    }

    /// Compiles a script and caches it. The outer error is an exceeded limit, the inner one a mistake in the source.
    pub(crate) fn compile(&mut self, script: &Script) -> Result<Result<(), String>, String> {
        let outcome = self.function(script);
        Ok(self.conclude(outcome)?.map(drop))
    }

    pub(crate) fn run(
        &mut self,
        script: &Script,
        keys: &[Bytes],
        arguments: &[Bytes],
        version: Version,
        host: &mut dyn Host,
    ) -> Result<Reply, String> {
        let outcome = self.function(script).and_then(|function| match function {
            Ok(function) => {
                self.state.settings.set(Settings::new(script.sha(), host.random()));
                self.meter().limit_memory(host.memory_bytes_max());
                // A script with renewable limits may have arguments above the usual memory limit. `connect` sets its
                // real limit afterwards, from their size.
                let bytes_max = if host.renews_limits() { usize::MAX } else { MEMORY_BYTES_MAX };
                self.lua.set_memory_limit(bytes_max.min(host.memory_bytes_max()))?;
                self.set_strings("KEYS", keys)?;
                self.set_strings("ARGV", arguments)?;
                self.execute(&function, version, host)
            }
            Err(error) => Ok(Reply::Error(error.into())),
        });
        self.conclude(outcome)
    }

    pub(crate) fn meter(&self) -> &Meter {
        &self.state.meter
    }

    /// Prepares for the next execution. `None` if the VM holds too much memory, in compiled scripts or in stacks.
    pub(crate) fn recycle(self) -> Option<Self> {
        self.state.thrown.take();
        let has_grown = self.meter().memory_bytes_max() > MEMORY_BYTES_MAX;
        if has_grown || self.lua.used_memory() > IDLE_BYTES_MAX || self.compiled.len() >= COMPILED_MAX {
            return None;
        }
        Some(self)
    }

    fn function(&mut self, script: &Script) -> Outcome<Result<Function, String>> {
        if let Some(key) = self.compiled.get(script.sha()) {
            return Ok(Ok(self.lua.registry_value(key)?));
        }
        let body = match script.body() {
            Ok(body) => body,
            Err(error) => return Ok(Err(error)),
        };
        self.state.meter.restart();
        Ok(match load::compile(&self.context(), &body, b"@user_script")? {
            Ok(function) => {
                self.compiled.insert(script.sha().to_owned(), self.lua.create_registry_value(&function)?);
                Ok(function)
            }
            Err(error) => Err(format!("ERR Error compiling script (new function): {}", excerpt(&error))),
        })
    }

    fn set_strings(&self, name: &str, strings: &[Bytes]) -> mlua::Result<()> {
        let len = strings.iter().map(|string| 1 + string.len()).sum();
        short_values::build(&self.lua, len, || {
            let list = self.lua.create_sequence_from(strings.iter().map(mlua::LuaString::wrap))?;
            self.globals.raw_set(name, list)
        })?
    }

    fn execute(&self, function: &Function, version: Version, host: &mut dyn Host) -> Outcome<Reply> {
        self.start_meter()?;
        let (is_ok, value): (bool, Value) = self
            .state
            .host
            .connect(&self.lua, self.meter(), host, || self.xpcall.call((function, &self.uncaught)))?;
        let context = self.context();
        if is_ok || value.is_table() {
            return convert::to_reply(&context, &value, version, 0);
        }
        // The error is not the table that the handler returns, so the handler did not run or did not finish.
        let error = context.resolve(&value)?;
        Ok(Reply::Error(format!("ERR {}", error.to_string()?).into()))
    }

    /// Restarts the meter and sets the hook again. That resets the hook's instruction count, so that the work charged
    /// does not depend on the previous execution. The hook is global, so coroutines inherit it.
    fn start_meter(&self) -> mlua::Result<()> {
        self.state.meter.restart();
        let state = Rc::clone(&self.state);
        self.lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS.into()),
            move |_, _| {
                state.meter.charge_instructions().map(|()| VmState::Continue).map_err(|_| errors::unwind())
            },
        )
    }

    /// Converts an outcome to the caller's result. If the meter has stopped, its reason overrides the outcome.
    fn conclude<T>(&self, outcome: Outcome<T>) -> Result<T, String> {
        // Outside a script, the stack is full only if it has no memory to grow.
        if let Err(Failure::Lua(mlua::Error::MemoryError(_) | mlua::Error::StackError)) = outcome {
            self.state.meter.stop_for_memory();
        }
        match self.state.meter.reason() {
            Some(reason) => Err(reason),
            None => outcome.map_err(|failure| format!("ERR Lua failed: {failure:?}")),
        }
    }

    /// Lets the VM use the helpers of native functions.
    fn context(&self) -> Call<'_> {
        Call { lua: &self.lua, state: &self.state, meter: &self.state.meter, arguments: Default::default() }
    }
}
