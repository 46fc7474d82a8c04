//! Builds short Lua values without the allocator's memory limit.
//!
//! While that limit is set, mlua wraps each new string or table in a protected call, which allocates two closures and
//! costs more than the value itself. Values from a short input cannot take much memory. So the limit is lifted for
//! them, if the heap has that much room below it.

use dkvs_resp::Reply;
use mlua::Lua;

/// The most bytes of input that count as short.
const INPUT_LEN_MAX: usize = 4 << 10;

/// The most heap that a byte of input becomes. The worst case is MessagePack of maps that are nested one byte apart.
const HEAP_PER_INPUT_BYTE: usize = 256;

/// Runs `build`, which makes values from `input_len` bytes, and must not call into a script.
pub(crate) fn build<T>(lua: &Lua, input_len: usize, build: impl FnOnce() -> T) -> mlua::Result<T> {
    if input_len > INPUT_LEN_MAX {
        return Ok(build());
    }
    let limit = lua.set_memory_limit(0)?;
    if lua.used_memory() + INPUT_LEN_MAX * HEAP_PER_INPUT_BYTE > limit {
        lua.set_memory_limit(limit)?;
    }
    let built = build();
    lua.set_memory_limit(limit)?;
    Ok(built)
}

/// The bytes of a reply, with at least one for each of its parts.
pub(crate) fn input_len(reply: &Reply) -> usize {
    let pair_len = |(key, value): &(Reply, Reply)| input_len(key) + input_len(value);
    1 + match reply {
        Reply::Array(parts) | Reply::Set(parts) | Reply::Push(parts) => parts.iter().map(input_len).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => pairs.iter().map(pair_len).sum(),
        Reply::Status(_)
        | Reply::Error(_)
        | Reply::Integer(_)
        | Reply::Double(_)
        | Reply::Boolean(_)
        | Reply::Null
        | Reply::NullArray
        | Reply::Bulk(_)
        | Reply::Packed(_)
        | Reply::Verbatim(_)
        | Reply::BigNumber(_) => reply.payload_len(),
    }
}
