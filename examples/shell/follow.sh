#!/bin/sh
# Prints the keys that match a pattern, and then every change to them, once and in order.
# It uses only the nats CLI; see "Follow keys" in docs/nats.md.
#
#     NATS_URL=nats://127.0.0.1:4222 ./follow.sh 'app.>'
set -u
pattern=${1:?usage: follow.sh PATTERN}
reply=$(mktemp -d) || exit
trap 'rm -r "$reply"' EXIT
trap 'exit 1' HUP INT PIPE TERM

# The CLI logs each header to standard error, after the time.
header() { sed -n "s/^[0-9:]* $1: //p" "$reply/log"; }

position=
while :; do
  # The CLI exits with 0 even after an error or a timeout, so only a position shows success.
  if ! nats request --timeout 10s -H Kv-Follow:5s -H "Kv-Position:$position" -- kv.since "$pattern" >"$reply/body" 2>"$reply/log" ||
    [ -z "$(header Watch-Position)" ]; then
    echo "follow.sh: may be out of date: $(grep -i -e 'error: ' -e 'no responders' "$reply/log" || echo no reply)" >&2
    sleep 1
    continue
  fi
  [ -z "$(header Watch-Reset)" ] || echo reset # forget your keys; the current values follow
  # The CLI appends an empty line, and prints "nil body" if there are no entries. Neither has a key.
  while read -r op revision _ _ length key && [ -n "$key" ]; do
    printf '%s %s %s ' "$op" "$revision" "$key"
    dd bs=$((length + 1)) count=1 2>/dev/null # the value, which may contain any byte, and a newline
  done <"$reply/body"
  [ -z "$(header Kv-Last)" ] || echo consistent # the store has had this state, but may have moved on
  position=$(header Watch-Position)
done
