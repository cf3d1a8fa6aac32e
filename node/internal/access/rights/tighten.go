package rights

import (
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// maxSpellings bounds the subjects that one denied subject expands to.
const maxSpellings = 256

// Tighten returns a copy of p that nats-server enforces the way p reads. NATS and HTTP both use the
// result. [Audit] reports the gaps that cannot be closed.
func Tighten(p *server.Permissions, subjects protocol.Subjects) (*server.Permissions, error) {
	if p == nil {
		return nil, nil
	}
	tight := *p
	if p.Publish != nil {
		tight.Publish = &server.SubjectPermission{Allow: p.Publish.Allow}
		for _, subject := range p.Publish.Deny {
			all := spellings(subject)
			if all == nil {
				return nil, fmt.Errorf("the denied subject %q contains too much non-ASCII white space; deny a shorter prefix", subject)
			}
			tight.Publish.Deny = append(tight.Publish.Deny, all...)
		}
		if batch := subjects.Batch(""); !grantsBatches(p.Publish, batch) {
			tight.Publish.Deny = append(tight.Publish.Deny, batch+".>")
		}
	}
	if p.Subscribe != nil {
		s := &server.SubjectPermission{Allow: eventSpelling(p.Subscribe.Allow), Deny: eventSpelling(p.Subscribe.Deny)}
		for _, entry := range s.Allow {
			if deeper, deniable := starGap(entry, s.Allow); deniable {
				s.Deny = append(s.Deny, deeper)
			}
		}
		tight.Subscribe = s
	}
	return &tight, nil
}

// grantsBatches reports whether p allows unscoped batches, or explicitly allows scoped ones. A
// wildcard such as kv.> with kv.batch denied must not grant scoped batches, because they would
// bypass the deny rules for single writes.
func grantsBatches(p *server.SubjectPermission, batch string) bool {
	return permits(p, batch) || slices.ContainsFunc(p.Allow, func(subject string) bool { return strings.HasPrefix(subject, batch+".") })
}

// spellings returns every way to write a request subject, or nil if there are more than
// maxSpellings. A node accepts each non-ASCII white space character both as it is and
// percent-encoded, whereas nats-server compares bytes.
func spellings(subject string) []string {
	all, rest := []string{""}, fanout.PlainBlanks(subject)
	for {
		i := strings.IndexFunc(rest, func(r rune) bool { return fanout.EscapeBlanks(string(r)) != string(r) })
		if i < 0 {
			break
		}
		if 2*len(all) > maxSpellings {
			return nil
		}
		blank := string([]rune(rest[i:])[0])
		var longer []string
		for _, head := range all {
			longer = append(longer, head+rest[:i]+blank, head+rest[:i]+fanout.EscapeBlanks(blank))
		}
		all, rest = longer, rest[i+len(blank):]
	}
	for i := range all {
		all[i] += rest
	}
	return all
}

// eventSpelling percent-encodes non-ASCII white space in subscribe permissions, as the subjects of
// events do. Otherwise nats-server would take the rest of the key for a queue group. One space
// separates a real queue group in the result.
func eventSpelling(entries []string) (spelled []string) {
	for _, entry := range entries {
		spelled = append(spelled, strings.Join(strings.Fields(fanout.EscapeBlanks(entry)), " "))
	}
	return spelled
}

// starGap returns the subjects that an entry of a subscribe allow list exposes by accident, or "".
// nats-server treats the > of a subscription as an ordinary token, so "a.*" also admits a
// subscription to "a.>". The extra subjects are deniable unless another entry allows some of them,
// because a deny rule would override that entry.
func starGap(entry string, allow []string) (deeper string, deniable bool) {
	subject, queue, _ := strings.Cut(entry, " ")
	if subject != "*" && !strings.HasSuffix(subject, ".*") {
		return "", false
	}
	deeper, deniable = subject+".>", true
	for _, other := range allow {
		other, otherQueue, _ := strings.Cut(other, " ")
		// An entry with one more * allows the next level, and has its own gap for the rest.
		if slices.Contains([]string{"", queue}, otherQueue) && (other == subject+".*" || server.SubjectMatchesFilter(deeper, other)) {
			return "", false
		}
		deniable = deniable && !server.SubjectsCollide(deeper, other)
	}
	return deeper, deniable
}
