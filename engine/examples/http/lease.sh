#!/usr/bin/env bash
# Runs its arguments under the lease lock:report, and kills them before it ends. Needs Linux, curl 7.82 and jq.
set -euo pipefail
clock() { cut -d . -f 1 /proc/uptime; }
post() { # Sets status and reply. The secrets stay out of curl's arguments, which other users can read.
  reply=$(curl -sS -m 30 -w '%{http_code}' -H @<(echo "Authorization: Bearer $CREWLET_API_TOKEN") \
    --json @- "$CREWLET_API/leases/lock:report/$1" <<<"$2") || reply=000
  status=${reply: -3} reply=${reply%???}
}
sent=$(clock) code=0
post 'acquire?wait=5s' '{"ttl_ms": 60000}'
case $status in
  200) left=$((sent + $(jq '(.waited_ms + .valid_ms) / 1000 | floor' <<<"$reply") - $(clock) - 1)) ;;
  409) echo "no: $reply" >&2 && exit 123 ;;
  *) echo "unknown, or a bad request: $status $reply" >&2 && exit 124 ;;
esac
((left > 0)) || exit 125 # The reply came too late, and "timeout 0" would set no limit.
CREWLET_TOKEN=$(jq .token <<<"$reply") timeout -s KILL "$left" "$@" || code=$?
post release "$reply" # If this fails, the lease ends after its TTL.
exit "$code"
