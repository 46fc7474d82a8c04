//! Functions that scripts call and that are written in Rust: their arguments, results and shared state.

use std::cell::{Cell, RefCell};

use mlua::{Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use crate::host::HostLink;
use crate::meter::{Meter, Stopped, VALUE_UNITS};
use crate::number;
use crate::settings::Settings;

/// The meter's charge for a native call, without its arguments and results.
pub(crate) const CALL_UNITS: usize = 12;
/// Lua's limit on the arguments and results of one native call, taken together.
pub(crate) const VALUES_MAX: usize = 8000;
pub(crate) const EXCERPT_LEN_MAX: usize = 4096;
/// Lua's message for a failed allocation.
const NO_MEMORY: &[u8] = b"not enough memory";

pub(crate) type Native = fn(&Call<'_>) -> Outcome;
pub(crate) type Outcome<T = MultiValue> = Result<T, Failure>;

/// Why a native function has no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A message, which is prefixed with the caller's source position.
    Message(String),
    /// A complaint about the argument with this index.
    Argument(usize, String),
    /// A Lua value, raised unchanged.
    Value(Value),
    /// A message that is raised in an error table, as the `redis` library does.
    Redis(&'static str),
    Lua(mlua::Error),
    Stopped,
}

/// What the native functions of one VM share.
pub(crate) struct NativeState {
    pub(crate) meter: Meter,
    pub(crate) settings: Cell<Settings>,
    pub(crate) host: HostLink,
    /// The value of the error that a native function has raised, until it is caught.
    pub(crate) thrown: RefCell<Option<Value>>,
    /// Maps each read-only proxy to the table behind it.
    pub(crate) proxies: Table,
    /// The functions of `prelude.lua` and of Lua itself that only native code may call.
    pub(crate) internals: Table,
    /// Lua's own `pcall`.
    pub(crate) pcall: Function,
}

/// One call of a native function. Arguments count from 1, as in Lua's error messages.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) state: &'a NativeState,
    pub(crate) meter: &'a Meter,
    pub(crate) arguments: MultiValue,
}

impl Failure {
    pub(crate) fn message(message: impl Into<String>) -> Self {
        Self::Message(message.into())
    }

    pub(crate) fn argument(index: usize, complaint: impl Into<String>) -> Self {
        Self::Argument(index, complaint.into())
    }
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

impl From<Stopped> for Failure {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

impl Call<'_> {
    /// The number of arguments.
    pub(crate) fn len(&self) -> usize {
        self.arguments.len()
    }

    /// An argument, or nil if it is absent.
    pub(crate) fn get(&self, index: usize) -> &Value {
        self.arguments.get(index - 1).unwrap_or(const { &Value::Nil })
    }

    /// An argument of any type. Fails if it is absent.
    pub(crate) fn any(&self, index: usize) -> Outcome<&Value> {
        self.arguments.get(index - 1).ok_or_else(|| Failure::argument(index, "value expected"))
    }

    pub(crate) fn table(&self, index: usize) -> Outcome<&Table> {
        self.get(index).as_table().ok_or_else(|| self.expected(index, "table"))
    }

    pub(crate) fn function(&self, index: usize) -> Outcome<&Function> {
        self.get(index).as_function().ok_or_else(|| self.expected(index, "function"))
    }

    /// A string, or a number's text.
    pub(crate) fn string(&self, index: usize) -> Outcome<LuaString> {
        self.to_string(self.get(index))?.ok_or_else(|| self.expected(index, "string"))
    }

    /// A number, or a string that spells one.
    pub(crate) fn number(&self, index: usize) -> Outcome<f64> {
        self.to_number(self.get(index))?.ok_or_else(|| self.expected(index, "number"))
    }

    pub(crate) fn integer(&self, index: usize) -> Outcome<i64> {
        self.number(index).map(number::truncate)
    }

    pub(crate) fn integer_or(&self, index: usize, default: i64) -> Outcome<i64> {
        if self.get(index).is_nil() { Ok(default) } else { self.integer(index) }
    }

    pub(crate) fn to_string(&self, value: &Value) -> Outcome<Option<LuaString>> {
        if let Value::String(text) = value {
            return Ok(Some(text.clone()));
        }
        self.meter.charge(number::TEXT_UNITS)?;
        Ok(self.lua.coerce_string(value.clone())?)
    }

    pub(crate) fn to_number(&self, value: &Value) -> Outcome<Option<f64>> {
        let Value::String(text) = value else { return Ok(number::of(value)) };
        self.meter.charge(text.as_bytes().len())?;
        Ok(self.lua.coerce_number(value.clone())?)
    }

    pub(crate) fn expected(&self, index: usize, expected: &str) -> Failure {
        let actual = self.arguments.get(index - 1).map_or("no value", type_name);
        Failure::argument(index, format!("{expected} expected, got {actual}"))
    }

    /// Returns a table's metatable. mlua panics if it has no stack slot for the result, which a script can cause with
    /// 8,000 arguments. So this first creates and drops a table, which returns an error if no slot is free.
    #[expect(clippy::disallowed_methods)]
    pub(crate) fn metatable(&self, table: &Table) -> Outcome<Option<Table>> {
        if !table.has_metatable() {
            return Ok(None);
        }
        drop(self.lua.create_table()?);
        Ok(table.metatable())
    }

    /// Makes a Lua string.
    pub(crate) fn text(&self, bytes: &[u8]) -> Outcome<Value> {
        self.meter.charge_bytes(bytes.len())?;
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    pub(crate) fn returns(&self, results: impl IntoLuaMulti) -> Outcome {
        Ok(results.into_lua_multi(self.lua)?)
    }

    /// Calls back into Lua. Unlike `Function::call`, this keeps the value of an error as it is.
    pub(crate) fn invoke(&self, function: &Function, arguments: impl IntoLuaMulti) -> Outcome {
        self.meter.charge(2 * CALL_UNITS)?;
        let mut arguments = arguments.into_lua_multi(self.lua)?;
        arguments.push_front(Value::Function(function.clone()));
        let mut results: MultiValue = self.state.pcall.call(arguments)?;
        self.meter.charge(results.len() * VALUE_UNITS)?;
        if results.pop_front() == Some(Value::Boolean(true)) {
            return Ok(results);
        }
        Err(Failure::Value(self.resolve(&results.pop_front().unwrap_or_default())?))
    }

    /// Calls one of [`NativeState::internals`].
    pub(crate) fn invoke_internal(&self, name: &str, arguments: impl IntoLuaMulti) -> Outcome {
        self.invoke(&self.state.internals.raw_get(name)?, arguments)
    }

    /// Converts a caught error to the value that the script sees. Fails if the error must not be caught.
    pub(crate) fn resolve(&self, error: &Value) -> Outcome<Value> {
        self.meter.charge(0)?;
        if let Value::Error(error) = error {
            return self.state.thrown.take().map_or_else(|| self.mlua_message(error), Ok);
        }
        if is_no_memory(error) {
            return Err(self.meter.stop_for_memory().into());
        }
        Ok(error.clone())
    }

    /// The message for an error of mlua itself, such as a full stack.
    pub(crate) fn mlua_message(&self, error: &mlua::Error) -> Outcome<Value> {
        if let mlua::Error::CallbackError { cause, .. } = error {
            return self.mlua_message(cause);
        }
        if let mlua::Error::MemoryError(_) = error {
            return Err(self.meter.stop_for_memory().into());
        }
        if let mlua::Error::StackError = error {
            return Err(self
                .meter
                .refuse(format_args!("about 7,900 arguments or results in one call"))
                .into());
        }
        let text = error.to_string();
        let line = text.lines().next().unwrap_or_default();
        self.text(line.trim_start_matches("runtime error: ").as_bytes())
    }

    pub(crate) fn update_settings<T>(&self, update: impl FnOnce(&mut Settings) -> T) -> T {
        let mut settings = self.state.settings.get();
        let result = update(&mut settings);
        self.state.settings.set(settings);
        result
    }
}

pub(crate) fn is_no_memory(error: &Value) -> bool {
    error.as_string().is_some_and(|text| text.as_bytes() == NO_MEMORY)
}

/// The name that Lua's `type` returns.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value.type_name() {
        "integer" => "number",
        "lightuserdata" => "userdata",
        name => name,
    }
}

/// A script's string for use in a message, which must stay short.
pub(crate) fn excerpt(text: &LuaString) -> String {
    let bytes = text.as_bytes();
    String::from_utf8_lossy(until_nul(&bytes[..bytes.len().min(EXCERPT_LEN_MAX)])).into_owned()
}

/// The part of a string that C sees.
pub(crate) fn until_nul(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}
