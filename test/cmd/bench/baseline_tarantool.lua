-- The rpg's trade as a stored function. Like the other systems, it keeps each response under an idempotency key, with a
-- fingerprint of the request, and has the same indexes.
local address, directory, rows = arg[1], arg[2], tonumber(arg[3])
local digest = require('digest')

box.cfg {
  work_dir = directory,
  log_level = 3,
  -- The log is written before a commit returns, but not synced, like that of the benchmark's broker.
  wal_mode = 'write',
  -- No round is interrupted by a snapshot, or runs out of memory.
  checkpoint_interval = 0,
  memtx_memory = 8 * 2 ^ 30,
  -- All callers share one connection, and none of them is held back.
  readahead = 2 ^ 20,
  net_msg_max = 4096,
}

local ID, PLAYER, OWNER, GOLD, FACTION = 1, 2, 3, 6, 7
local START = 1000000000

local characters = box.schema.space.create('character')
characters:create_index('id', { type = 'hash', parts = { ID, 'string' } })
characters:create_index('player', { unique = false, parts = { PLAYER, 'string' } })
characters:create_index('owner', { unique = false, parts = { OWNER, 'string' } })
characters:create_index('gold', { unique = false, parts = { GOLD, 'integer' } })
-- The keys begin with the time, so a tree only ever grows at its end.
local requests = box.schema.space.create('request')
requests:create_index('key', { parts = { 1, 'string' } })

box.atomic(function()
  for i = 0, rows - 1 do
    local id = ('00000000-0000-7000-8000-%012d'):format(i)
    local player = ('00000000-0000-7000-9000-%012d'):format(math.floor(i / 10))
    characters:insert { id, player, '', 'Character ' .. i, true, START, START }
  end
end)

-- An error leaves the function within a transaction, which Tarantool then rolls back.
function trade(key, lhs, rhs, gold, faction)
  local fingerprint = digest.crc32(lhs .. rhs .. gold .. ' ' .. faction)
  local stored = requests:get(key)
  if stored ~= nil then
    assert(stored[2] == fingerprint, 'the idempotency key was used for another request')
    return stored[3], stored[4]
  end
  box.begin()
  local giver = characters:update(lhs, { { '-', GOLD, gold }, { '+', FACTION, faction } })
  local taker = characters:update(rhs, { { '+', GOLD, gold }, { '-', FACTION, faction } })
  assert(giver[GOLD] >= 0 and taker[FACTION] >= 0, 'a character cannot afford the trade')
  requests:insert { key, fingerprint, giver, taker }
  box.commit()
  return giver, taker
end

-- Returns the number of trades, and by how much the total of gold is off.
function audit()
  local off = 0
  for _, character in characters:pairs() do
    off = off + character[GOLD] - START
  end
  return requests:len(), off
end

box.schema.user.grant('guest', 'read,write,execute', 'universe')
box.cfg { listen = address }
