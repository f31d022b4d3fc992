/**
 * The script sandbox, written in Lua. Each script runs as a coroutine, so other scripts can run
 * while it waits for the reply to a command. The prelude returns the functions that
 * lua-interpreter.ts calls. They return `true` and a value, `false` and an error's text and line, or
 * nothing if the script is suspended.
 *
 * A script cannot leave any state behind. Apart from KEYS and ARGV, it can reach the globals
 * and the libraries only through read-only proxies.
 */
export const sandboxPrelude = String.raw`
local create, resume, status, getinfo = coroutine.create, coroutine.resume, coroutine.status, debug.getinfo
local byte, gmatch, concat, unpack = string.byte, string.gmatch, table.concat, unpack
local collectgarbage, error, loadstring, next, pcall = collectgarbage, error, loadstring, next, pcall
local rawget, select, setmetatable, tonumber, tostring, type = rawget, select, setmetatable, tonumber, tostring, type
-- lua-interpreter.ts defines these functions, and most of those in the libraries.
local copyJsonFunctions, markReadonly = copyJsonFunctions, markReadonly

local function addFields(library, fields)
  for name, value in next, fields do library[name] = value end
  return library
end

local function wrongArguments() return { err = 'ERR wrong number or type of arguments' } end

local redis = addFields(redis, {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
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
  log = function(...)
    if select('#', ...) < 2 then error({ err = 'ERR redis.log() requires two arguments or more.' }) end
    local level = tonumber((...))
    if not level then error({ err = 'ERR First argument must be a number (log level).' }) end
    if level <= -1 or level >= 4 then error({ err = 'ERR Invalid debug level.' }) end
  end,
  replicate_commands = function() return true end,
  breakpoint = function() return false end, debug = function() end,
})

addFields(cmsgpack, { _NAME = 'cmsgpack', _VERSION = 'lua-cmsgpack 0.4.0' })
local cjson = addFields(cjson, { _NAME = 'cjson', _VERSION = '2.1.0' })

function cjson.new()
  local module, copies = addFields({}, cjson), {}
  for name, value in next, cjson do
    if type(value) == 'function' and name ~= 'new' then
      module[name] = gmatch('', '')
      copies[#copies + 1], copies[#copies + 2] = module[name], value
    end
  end
  copyJsonFunctions(unpack(copies))
  return module
end

local function getErrorText(problem)
  local text = type(problem) == 'table' and rawget(problem, 'err')
  return type(text) == 'string' and text or problem
end

local function unwrapError(ok, ...)
  if ok then return ok, ... end
  return ok, getErrorText((...))
end

-- Precompiled bytecode could corrupt the interpreter. After a space, Lua rejects it as source code.
local function loadSource(text, name)
  if type(text) == 'string' and byte(text) == 27 then return loadstring(' ' .. text, name or text) end
  return loadstring(text, name)
end

local globals = {
  pcall = function(...) return unwrapError(pcall(...)) end,
  loadstring = loadSource,
  load = function(read, name)
    if type(read) ~= 'function' then
      error("bad argument #1 to 'load' (function expected, got " .. type(read) .. ')', 2)
    end
    local pieces = {}
    while true do
      local ok, piece = pcall(read)
      if not ok then return nil, piece end
      if piece == nil or piece == '' then return loadSource(concat(pieces), name or '=(load)') end
      if type(piece) ~= 'string' and type(piece) ~= 'number' then return nil, 'reader function must return a string' end
      pieces[#pieces + 1] = piece
    end
  end,
  collectgarbage = function(option, size)
    -- The collector serves all scripts, so none may stop or tune it.
    if option == 'stop' or option == 'restart' then return 0 end
    if option == 'setpause' or option == 'setstepmul' then return 200 end
    return collectgarbage(option, size)
  end,
}
for name in gmatch([[_G _VERSION assert error gcinfo getfenv getmetatable ipairs next pairs rawequal rawget rawset
  select setfenv setmetatable tonumber tostring type unpack xpcall]], '%S+') do
  globals[name] = _G[name]
end

local function refuse() error('Attempt to modify a readonly table', 2) end

-- Turns an empty table into a read-only view of the content. For the proxy, getmetatable returns the last argument.
local function makeProxy(proxy, content, shown)
  return markReadonly(setmetatable(proxy, { __index = content, __newindex = refuse, __metatable = shown or false }))
end

for name in gmatch('bit cjson cmsgpack coroutine math redis string struct table', '%S+') do
  globals[name] = makeProxy({}, _G[name])
end
globals.os = makeProxy({}, { clock = os.clock })
getmetatable('').__metatable = makeProxy({}, { __index = globals.string })
setmetatable(globals, { __index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end })
-- The real table of globals becomes a proxy, so that no function has a writable environment.
for name in next, globals._G do globals._G[name] = nil end
makeProxy(globals._G, globals, makeProxy({}, {}))

local requests, chunks, suspendedRuns = {}, {}, {}

local function describeError(run, problem)
  local text, level, info = getErrorText(problem), 0, nil
  repeat
    info = getinfo(run.thread, level, 'Sl')
    level = level + 1
  until not info or info.source == '@user_script'
  -- For a table, tostring would run a metamethod of the script.
  if type(problem) ~= 'table' then text = 'ERR ' .. tostring(problem)
  elseif type(text) ~= 'string' then text = 'ERR unknown error' end
  return false, text, info and info.currentline or 0
end

local function continue(id, run, ...)
  globals.KEYS, globals.ARGV = run.keys, run.arguments
  local ok, result = resume(run.thread, ...)
  globals.KEYS, globals.ARGV, suspendedRuns[id] = nil, nil, nil
  if not ok then return describeError(run, result) end
  if status(run.thread) == 'dead' then return true, result end
  suspendedRuns[id] = run
end

function requests.compile(chunkId, source)
  local chunk, problem = loadSource(source, '@user_script')
  chunks[chunkId] = chunk
  return not problem, problem, 0
end

function requests.start(id, chunkId, keys, arguments)
  return continue(id, { thread = create(chunks[chunkId]), keys = keys, arguments = arguments })
end

function requests.setVersion(version)
  local number = 0
  for part in gmatch(version, '%d+') do number = number * 256 + tonumber(part) end
  redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = version, number
end

function requests.resume(id, ...) return continue(id, suspendedRuns[id], ...) end

function requests.forget(id) suspendedRuns[id] = nil end

function requests.fail(id, reply)
  local run = suspendedRuns[id]
  suspendedRuns[id] = nil
  return describeError(run, reply)
end

function requests.collect()
  chunks = {}
  collectgarbage()
end

return requests
`;
