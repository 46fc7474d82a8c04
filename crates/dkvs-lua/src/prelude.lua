-- The parts of the sandbox that must be Lua code: they pass on any number of values, or run under the
-- instruction hook. No function here reads a global after this chunk has ended.

local internals, globals = ...
local caught, charge_coroutine, match_from = internals.caught, internals.charge_coroutine, internals.match_from
local error, rawget, select, type = error, rawget, select, type
local pcall, xpcall, sort = pcall, xpcall, table.sort
local create, resume = coroutine.create, coroutine.resume

-- Each way to catch an error goes through `caught`, which raises it again if a limit was passed.
local function checked(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

-- As in Redis, `pcall` gives the text of an error reply, not its table.
local function checked_as_text(ok, ...)
  if ok then return true, ... end
  local failure = caught((...))
  local text = type(failure) == "table" and rawget(failure, "err")
  if type(text) == "string" or type(text) == "number" then return false, text end
  return false, failure
end

function globals.pcall(...)
  return checked_as_text(pcall(...))
end

-- Lua runs the handler of an error from the hook with the hook disabled. `caught` fails in that case, so the
-- script's handler never starts.
function globals.xpcall(...)
  if select("#", ...) < 2 then error("bad argument #2 to 'xpcall' (value expected)", 2) end
  local body, handler = ...
  return checked(xpcall(body, function(failure) return handler(caught(failure)) end))
end

-- `resume` creates these messages where nothing could catch a failed allocation, and Lua would exit the process.
-- A string that exists needs no allocation.
internals.pinned = { "C stack overflow", "error in error handling", "cannot resume non-suspended coroutine" }

function coroutine.create(body)
  charge_coroutine()
  return (create(body))
end

function coroutine.resume(...)
  return checked(resume(...))
end

local function unwrapped(ok, ...)
  if ok then return ... end
  error(caught((...)))
end

function coroutine.wrap(body)
  charge_coroutine()
  local thread = create(body)
  return function(...) return unwrapped(resume(thread, ...)) end
end

local function less(a, b)
  return a < b
end

-- Every comparison runs Lua instructions, so the hook counts it even if `before` is a C function.
function internals.sort(list, before)
  sort(list, before and function(a, b) return (before(a, b)) end or less)
end

function internals.gmatch(subject, pattern)
  local start = 0
  local function advance(next_start, ...)
    start = next_start
    return ...
  end
  return function() return advance(match_from(subject, pattern, start)) end
end

-- The caller has taken the metatable off, so these accesses are raw.
function internals.shift(list, from, to, by)
  for index = from, to, -by do list[index + by] = list[index] end
end

-- A lookup for native code, in which `__index` may raise any value.
function internals.index(container, key)
  return container[key]
end
