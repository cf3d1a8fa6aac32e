package protocol

import (
	"strconv"
	"time"
)

// Headers of requests.
const (
	// HeaderIfRev makes a write conditional: the key must have this revision; 0 means that the
	// key must not exist.
	HeaderIfRev = "Kv-If-Rev"
	// HeaderTTL is the TTL of a put: a duration such as 30s, 1h30m or 250ms, or a number of
	// seconds. In the reply to a get it is the remaining TTL.
	HeaderTTL = "Kv-TTL"
	// HeaderKeepTTL, with the value "true", makes a put keep the key's deadline, if it has one.
	HeaderKeepTTL = "Kv-Keep-TTL"
	// HeaderRequestID makes a write idempotent: only the first request with a given ID takes
	// effect, and retries get its reply.
	HeaderRequestID = "Kv-Request-Id"
	// HeaderMinRev is the revision that a node must have applied before it serves a stale read, or
	// [Current].
	HeaderMinRev = "Kv-Min-Rev"
	// HeaderPresentRev comes with [CodeConflict]: the current revision of the key, or 0 if it does
	// not exist.
	HeaderPresentRev = "Kv-Present-Rev"
)

// Headers between the Go client and the nodes that are not part of the documented protocol. A node
// ignores a header that it does not know, unless its name starts with Kv-.
const (
	// HeaderDryRun marks a renewal that only has to show that the user may send renewals, and that
	// the store accepts them. The leader confirms that without a log entry, so a new lock need not
	// wait for one.
	HeaderDryRun = "Watch-Dry-Run"
	// HeaderAlone asks whether the key of a put is the only one under NAME.lock, which saves
	// listing the contenders. If so, the reply has it with the value "true".
	HeaderAlone = "Watch-Alone"
	// HeaderWithTTL, with the value "true", makes a stale list include the node's estimate of each
	// remaining TTL.
	HeaderWithTTL = "Kv-With-TTL"
	// HeaderNoValues, with the value "true", lets the reply to a list or since request have empty
	// values.
	HeaderNoValues = "Watch-No-Values"
	// HeaderProbe marks a request that only tests the permission to publish it, or fetches
	// [HeaderClock]. Every node rejects such a request, except for these two.
	HeaderProbe = "Kv-Asking"
	// ProbeForms and ProbeLayouts, as the value of [HeaderProbe] in a list request, get an empty reply
	// from a store that keeps forms. Without it, the commands of 0.22 would write none.
	ProbeForms   = "forms"
	ProbeLayouts = "layouts"
	// HeaderMaybeRestored marks an event if the store may have been restored since the key's
	// previous revision. A restore brings back old revisions, so that one then does not prove that
	// the key had no other change.
	HeaderMaybeRestored = "Watch-Maybe-Restored"
)

// Current as the value of [HeaderMinRev] asks for a state that includes every write that was
// acknowledged before the request. The node learns from the leader which revision that is.
const Current = "current"

// Headers of list and since requests and of their replies. Each chunk of a reply also has
// [HeaderRev], the revision of the state that the reply shows.
const (
	// HeaderSince asks for the changes after this revision. A since request without it gets only
	// the revision of the state.
	HeaderSince = "Kv-Since"
	// HeaderReplay, with the value "true", asks for every change after [HeaderSince] in order,
	// instead of each key's last.
	HeaderReplay = "Kv-Replay"
	// HeaderChunk is the position of a chunk in the reply, from 1.
	HeaderChunk = "Kv-Chunk"
	// HeaderLast is "true" on the last chunk and missing on the others.
	HeaderLast = "Kv-Last"
	// HeaderOldest accompanies [CodeGone]: the lowest revision that Kv-Since may specify.
	HeaderOldest = "Kv-Oldest"
	// HeaderRestored accompanies HeaderOldest, and a list over HTTP: when a backup was last
	// restored, in RFC 3339. It is missing if none was.
	HeaderRestored = "Watch-Restored"
	// HeaderCluster in a request, with any value, requests the cluster's ID, which the first chunk
	// returns in the same header. Revisions of different clusters are not comparable.
	HeaderCluster = "Watch-Cluster"
	// HeaderEncoding is the [Encoding] of a chunk. In a request, [Binary] asks for chunks in that
	// encoding or in [Snappy].
	HeaderEncoding = "Watch-Encoding"
	// HeaderWait is how long a stale list or since request may be queued at a busy node, as a
	// duration of at most [MaxWait]. The client must not resend the request during that time.
	HeaderWait = "Watch-Wait"
)

// MaxWait is the longest time for which a node queues a request; see [HeaderWait].
const MaxWait = 10 * time.Second

// MaxPatterns is the maximum number of patterns in the payload of a list or since request, one per
// line.
const MaxPatterns = 1024

// Headers that resume an interrupted list.
const (
	// HeaderAfter is the last key that the client received, percent-encoded. The reply continues
	// after that key.
	HeaderAfter = "Kv-After"
	// HeaderAt is the revision of the interrupted list. If the node still has the state at that
	// revision, the reply continues with it, otherwise with the current state. [HeaderRev] of
	// the reply tells which.
	HeaderAt = "Kv-At"
)

// TTLForm describes in error messages what [ParseTTL] accepts.
const TTLForm = "time to live above 0, such as 30s, 1h30m or 250ms, or a number of seconds"

// ParseTTL parses a duration, or a number of seconds as NATS itself accepts it. It returns false
// if text is neither or not above 0. The store checks the upper limit.
func ParseTTL(text string) (ttl time.Duration, ok bool) {
	if _, err := strconv.ParseUint(text, 10, 32); err == nil {
		text += "s"
	}
	ttl, err := time.ParseDuration(text)
	return ttl, err == nil && ttl > 0
}

// ShownTTL rounds a remaining TTL for a reply. It is at least 1 ms, because 0 would mean that the
// key does not expire.
func ShownTTL(left time.Duration) time.Duration {
	return max(left.Round(time.Millisecond), time.Millisecond)
}
