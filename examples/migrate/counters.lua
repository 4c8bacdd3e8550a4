-- Prints the Redis counters in KEYS as marks for `highwater sequence import`. With the argument `stop`, also makes
-- every later INCR of them fail. Replace `js` with the type of the narrowest column that stores the ids.
-- See docs/guide/migrate.md.
local rows = { 'sequence,at_least,column' }
for _, key in ipairs(KEYS) do
  local value = redis.call('GET', key) or ''
  local mark = value:match('^(%d+)$') or value:match('^(%d+) stopped$')
  if mark and ARGV[1] == 'stop' then
    redis.call('SET', key, mark .. ' stopped')
  end
  table.insert(rows, key .. ',' .. (mark or 'NULL') .. ',js')
end
return rows
