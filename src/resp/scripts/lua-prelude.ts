/**
 * The script sandbox, written in Lua. Each script runs as a coroutine, so other scripts can run
 * while it waits for the reply to a command. The prelude returns one function, which lua-thread.ts
 * calls for each request.
 *
 * A script cannot leave any state behind (D64). Every table that a script can reach was created for
 * that execution: its globals, and a read-only proxy of each library. The real globals are empty,
 * and a script's code never runs outside its own coroutines.
 */
import { redisVersion } from '../commands/server/server-report.js';

const redisVersionNumber = redisVersion
  .split('.')
  .reduce((sum, part) => sum * 256 + Number(part), 0);

export const sandboxPrelude = String.raw`
local ticksMax, tickSteps, uncollectedKiBMax = 10000, 1000, 16384
local create, resume, status, yield = coroutine.create, coroutine.resume, coroutine.status, coroutine.yield
local sethook, getinfo, byte, format = debug.sethook, debug.getinfo, string.byte, string.format
local collectgarbage, error, loadstring, next, pcall = collectgarbage, error, loadstring, next, pcall
local rawget, select, setfenv, setmetatable, tostring, type = rawget, select, setfenv, setmetatable, tostring, type
-- lua-thread.ts defines these functions. nextRequest returns the request's kind and id, and receive its other values.
local nextRequest, receive = nextRequest, receive
-- A coroutine yields this marker as its first value when it calls into the node.
local asked = newproxy()
local runs, current, hasRunEnded = {}, nil, false
local tooManySteps = format('over the limit of %d steps: do less in one script', ticksMax * tickSteps)

local function tick()
  current.ticks = current.ticks + 1
  if current.ticks > ticksMax then
    -- Each further step fails too, so that pcall cannot keep the script alive.
    sethook(tick, '', 1)
    error(tooManySteps, 0)
  end
end

local function thread(f)
  current.ticks = current.ticks + 0.1
  -- Only functions that are written in Lua can be coroutines.
  local co = create(function(...) return f(...) end)
  sethook(co, tick, '', tickSteps)
  return co
end

local function ask(name, ...)
  current.ticks = current.ticks + 1
  yield(asked, name, select('#', ...), { ... })
  return receive()
end

local function raising(name)
  return function(...)
    local reply = ask(name, ...)
    if type(reply) == 'table' and reply.err then error(reply) end
    return reply
  end
end

-- Forwards a nested coroutine's calls into the node. With an error handler, ordinary yields are forwarded too.
local function settle(co, handler, ok, first, ...)
  if ok and status(co) == 'suspended' and (handler or first == asked) then
    return settle(co, handler, resume(co, yield(first, ...)))
  end
  if ok or not handler then return ok, first, ... end
  return false, handler(first)
end

local function textOf(problem)
  local text = type(problem) == 'table' and rawget(problem, 'err')
  return type(text) == 'string' and text or problem
end

local function handled(handler, ok, ...)
  if ok then return ok, ... end
  current.ticks = current.ticks + 0.1
  return false, handler((...))
end

-- Lua 5.1 cannot yield across pcall, so a Lua function runs in a coroutine instead. A C function never calls the node.
local function protect(f, handler, ...)
  if type(f) == 'function' and getinfo(f, 'S').what == 'C' then return handled(handler, pcall(f, ...)) end
  local co = thread(f)
  return settle(co, handler, resume(co, ...))
end

local function wrapped(ok, ...)
  if not ok then error((...), 0) end
  return ...
end

local threads = {
  create = thread,
  resume = function(co, ...) return settle(co, nil, resume(co, ...)) end,
  wrap = function(f)
    local co = thread(f)
    return function(...) return wrapped(settle(co, nil, resume(co, ...))) end
  end,
  yield = yield, status = status, running = coroutine.running,
}

local function wrongArguments() return { err = 'ERR wrong number or type of arguments' } end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = '${redisVersion}', REDIS_VERSION_NUM = ${redisVersionNumber},
  call = raising('call'), pcall = function(...) return ask('call', ...) end,
  setresp = raising('setresp'), sha1hex = redis.sha1hex,
  error_reply = function(text)
    if type(text) ~= 'string' then return wrongArguments() end
    text = text:gsub('^-', '')
    return { err = text:find(' ', 1, true) and text or 'ERR ' .. text }
  end,
  status_reply = function(text)
    return type(text) == 'string' and { ok = text } or wrongArguments()
  end,
  -- Every write is replicated, whatever the flags say.
  set_repl = function(...)
    if select('#', ...) ~= 1 then error({ err = 'ERR redis.set_repl() requires one argument.' }) end
    local flags = ...
    if flags ~= 0 and flags ~= 1 and flags ~= 2 and flags ~= 3 then
      error({ err = 'ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.' })
    end
  end,
  log = function() end, replicate_commands = function() return true end,
}

local functions = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
  rawequal = rawequal, rawget = rawget, rawset = rawset, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, _VERSION = _VERSION,
  xpcall = function(f, handler) return protect(f, handler) end,
  pcall = function(f, ...) return protect(f, textOf, ...) end,
  loadstring = function(text, name)
    -- Precompiled bytecode is rejected, because it could corrupt the interpreter.
    if byte(text) == 27 then return nil, 'attempt to load compiled code' end
    local f, problem = loadstring(text, name)
    if not f then return nil, problem end
    return setfenv(f, current.globals)
  end,
  collectgarbage = function(option, size)
    -- The collector serves all scripts, so none may stop or tune it.
    if option == 'stop' or option == 'restart' then return 0 end
    if option == 'setpause' or option == 'setstepmul' then return 200 end
    return collectgarbage(option, size)
  end,
}
setmetatable(functions, { __index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end })

local libraries = {
  bit = bit, cjson = cjson, coroutine = threads, math = math, redis = redis, string = string, table = table,
  cmsgpack = cmsgpack, struct = struct,
}
getmetatable('').__metatable = false
local realGlobals = _G
for name in next, realGlobals do realGlobals[name] = nil end

local function refuse() error('Attempt to modify a readonly table', 2) end

-- Returns a read-only proxy of a table. For the proxy, getmetatable returns the second argument.
local function readonly(known, shown)
  return setmetatable({}, { __index = known, __newindex = refuse, __metatable = shown or false })
end

local function failure(co, problem)
  local text, level, info = textOf(problem), 0, nil
  repeat
    info = getinfo(co, level, 'Sl')
    level = level + 1
  until not info or info.source == '@user_script'
  -- For a table, tostring would run a metamethod of the script.
  if type(problem) ~= 'table' then text = 'ERR ' .. tostring(problem)
  elseif type(text) ~= 'string' then text = 'ERR unknown error' end
  return 'error', text, info and info.currentline or 0
end

local function report(id, ok, first, ...)
  local run = current
  current = nil
  if ok and first == asked then
    runs[id] = run
    return 'question', ...
  end
  sethook(run.thread)
  hasRunEnded = true
  if run.ticks > ticksMax then return 'stopped', tooManySteps end
  if status(run.thread) == 'suspended' then return failure(run.thread, 'attempt to yield from outside a coroutine') end
  if ok then return 'value', first end
  return failure(run.thread, first)
end

local requests = {}

function requests.compile()
  local _, problem = loadstring(receive(), '@user_script')
  return 'value', problem
end

function requests.start(id)
  local source, keys, arguments = receive()
  local globals = setmetatable({ KEYS = keys, ARGV = arguments }, { __index = functions })
  for name, library in next, libraries do globals[name] = readonly(library) end
  globals._G = readonly(globals, readonly())
  local script, problem = loadstring(source, '@user_script')
  if not script then return 'stopped', problem end
  current = { ticks = 0, globals = globals._G }
  current.thread = thread(setfenv(script, current.globals))
  return report(id, resume(current.thread))
end

function requests.resume(id)
  current, runs[id] = runs[id], nil
  return report(id, resume(current.thread))
end

function requests.forget(id)
  runs[id], current, hasRunEnded = nil, nil, true
  return 'value'
end

return function()
  -- Lua 5.1 does not collect when memory runs out, so the garbage of one script could make the next one fail.
  if hasRunEnded and collectgarbage('count') > uncollectedKiBMax then collectgarbage() end
  hasRunEnded = false
  local name, id = nextRequest()
  return requests[name](id)
end
`;
