# The bulk modes of redis-cli. Sizes in bytes differ between servers, so only their keys are shown.
set -euo pipefail
cli() { redis-cli -u "$REDIS_URL" "$@"; }

{
  for n in $(seq 2000); do echo "SET key:$n $n"; done
  echo "SET longest $(seq -s , 500)"
  echo "RPUSH list $(seq -s ' ' 300)"
  echo 'HSET hash a 1 b 2'
  echo 'SADD set a b c'
  echo 'ZADD zset 1 a'
  echo 'XADD stream 1-1 a 1'
} | sed 's/$/\r/' | cli --pipe
cli --scan | sort -u | wc -l
cli --scan --pattern 'key:199?' | sort -u
cli --bigkeys | grep -E '^(Sampled|Biggest|[0-9]+ )' | sort
cli --memkeys | grep -oE '^Biggest .* has' | sort
echo end
