#!/bin/bash
# Usage: bash lock.sh NAME COMMAND...
#
# Waits for the lock NAME, and runs COMMAND. If the lock is lost, it stops COMMAND, and exits with status 76. The lock
# is a key that expires, with its holder's name as the value. Needs request.sh in the same directory.
# Waiters are not served in order. These locks and those of `tkv lock` do not exclude each other.
#
# Without a successful heartbeat, the script sends SIGTERM to the job well before the key can expire. But no lock can
# stop a job that ignores this signal, or whose script is killed or suspended. If that matters, pass the number in $held
# to the resource that the job changes, and let it refuse lower numbers than it has seen.

. "$(dirname "$0")/request.sh"
key=/kv/locks/$1 me="$HOSTNAME $$ $RANDOM$RANDOM"
shift
ttl=30 interval=5 timeout=5 # seconds

# claim CONDITION: takes or renews the lock. The TTL counts from before the request.
claim() {
  local sent=$SECONDS
  request --max-time $timeout -X PUT -H "$1" -d "$me" "$key?ttl=${ttl}s"
  [[ $status == 20[01] ]] && held=$etag renewed=$sent
}

condition='If-None-Match: *'
until claim "$condition"; do
  [[ $status =~ 412|429|503|none ]] || { echo "$body" >&2; exit 1; }
  condition='If-None-Match: *'
  request --max-time $timeout "$key"
  if [[ $status == 200 && $body == "$me" ]]; then # a request with an unknown outcome has succeeded
    condition="If-Match: ${etag:?}"
  elif [[ $status == 200 ]]; then # wait until the lock is released or expires
    request --max-time 70 -H "If-None-Match: ${etag:?}" "$key?wait=60s"
  elif [[ $status != 404 ]]; then
    sleep 1
  fi
done

release() {
  kill -- -$job 2>/dev/null
  wait
  request --max-time $timeout -X DELETE -H "If-Match: ${held:?}" "$key" # never another holder's lock
}
setsid "$@" <&0 & # in a process group of its own, so that kill reaches its children
job=$!
trap release EXIT

while sleep 1 && kill -0 $job 2>/dev/null; do
  ((SECONDS - renewed < interval)) || claim "If-Match: ${held:?}" && continue
  if [[ $status == 412 ]] || ((SECONDS - renewed > ttl / 2)); then
    echo "lost the lock $key" >&2
    exit 76
  fi
done
wait $job
