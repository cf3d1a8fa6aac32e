#!/bin/sh
# Prints the keys that match a pattern, and then every change to them, once and in order.
# It uses only the nats CLI; see "Follow keys" in docs/guide/watching.md.
#
#     NATS_URL=nats://127.0.0.1:4222 ./follow.sh 'app.>'
#
# The CLI also reads NATS_USER, NATS_PASSWORD and NATS_CA. It connects for each request, so
# watchcast clients cannot list this loop while it is stuck.
set -u
pattern=${1:?usage: follow.sh PATTERN}
reply=$(mktemp -d) || exit
trap 'rm -r "$reply"' EXIT
trap 'exit 1' HUP INT PIPE TERM
mkfifo "$reply/stderr" || exit

# Rights are granted by subject, so that ends with the tokens before the first wildcard.
subject=$(printf 'kv.since.%s.' "$pattern" | sed -E 's/^(([^.*>[:space:]]+\.)*).*/\1/; s/\.$//; q')

# The CLI logs each header to standard error, after the time.
header() { sed -n "s/^[0-9:]* $1: //p" "$reply/log"; }

# The CLI exits with 0 even after an error or a timeout, so only a position shows success.
request() {
  nats request --no-templates --timeout 10s --inbox-prefix "_INBOX${NATS_USER:+_$NATS_USER}" -H Kv-Follow:5s -H "Kv-Position:$position" \
    -- "$subject" "$pattern" >"$reply/body" 2>"$reply/stderr" &
  sed '/>>> Disconnected/q' <"$reply/stderr" >"$reply/log"
  if grep -q '>>> Disconnected' "$reply/log"; then kill $!; fi 2>/dev/null # the reply is lost
  wait $! 2>/dev/null && [ -n "$(header Watch-Position)" ]
}

position= pause=50 # milliseconds before the next retry
while :; do
  if ! request; then
    case $(header Nats-Service-Error-Code) in 400 | 413) # no retry can fix these
      printf 'follow.sh: %s\n' "$(header Nats-Service-Error)" >&2
      exit 1
    esac
    if [ -z "$position" ] && grep -i violation "$reply/log" >&2; then exit 1; fi # a wrong login, or missing rights
    printf 'follow.sh: may be out of date: %s\n' "$(grep -i -e 'error: ' -e 'no responders' -e disconnected -e violation "$reply/log" || echo no reply)" >&2
    sleep "$(printf %d.%03d $((pause / 1000)) $((pause % 1000)))"
    pause=$((pause < 666 ? pause * 3 / 2 : 1000))
    continue
  fi
  pause=50
  [ -z "$(header Watch-Reset)" ] || echo reset # forget your keys; the current values follow
  # The CLI appends an empty line, and prints "nil body" if there are no entries. Neither has a key.
  while read -r op revision _ _ length key && [ -n "$key" ]; do
    printf '%s %s %s ' "$op" "$revision" "$key"
    dd bs=$((length + 1)) count=1 2>/dev/null # the value, which may contain any byte, and a newline
  done <"$reply/body"
  [ -z "$(header Kv-Last)" ] || echo consistent # the store has had this state, but may have moved on
  position=$(header Watch-Position)
done
