"""The script that carries out a `LockClaim` on Redis. It needs no command that a swap does not need."""

import hashlib

# KEYS[1] is the cell's key. ARGV[1] is the expected replication ID, ARGV[2] the new value, ARGV[3] its fencing token,
# and ARGV[4] the `claimable_pattern`. ARGV[5] is `RedisState.loss_fields`, or empty to leave an empty cell alone.
# ARGV[6] is the offset of the last byte to read. The record starts at character 17, after the version.
#
# It returns 1 if it has written the value. Otherwise it returns the old value, as a read would.
CLAIM_SCRIPT = rb"""
local function has_lost_nothing(fields)
  local info = redis.call('INFO', 'stats') .. redis.call('INFO', 'commandstats')
  if fields:find('maxmemory', 1, true) or fields:find('lazyfree', 1, true) then
    info = info .. redis.call('INFO', 'memory')
  end
  for name, expected in fields:gmatch('(%S+) (%S*)') do
    local _, name_end = info:find('\n' .. name, 1, true)
    local value = name_end and info:match('^[^,\r]*', name_end + 1) or ''
    if value ~= expected then return false end
  end
  return info:find('# Commandstats', 1, true)
end

local found = redis.call('GETRANGE', KEYS[1], 0, ARGV[6])
if found == '' then
  if ARGV[5] == '' or not has_lost_nothing(ARGV[5]) then return found end
else
  local fence = found:match(ARGV[4], 17)
  if not fence or tonumber(fence) >= tonumber(ARGV[3]) then return found end
end
if not redis.call('INFO', 'replication'):find('master_replid:' .. ARGV[1], 1, true) then return found end
redis.call('PUBLISH', KEYS[1], '')
redis.call('SET', KEYS[1], ARGV[2])
return 1
"""
CLAIM_SHA = hashlib.sha1(CLAIM_SCRIPT, usedforsecurity=False).hexdigest().encode()
