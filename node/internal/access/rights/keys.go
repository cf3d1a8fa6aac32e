package rights

import (
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// allKeys is the prefix that covers every key.
const allKeys = ">"

// Keys are a user's rights in terms of key prefixes, in subject form. A prefix covers the key
// itself and every key under it. Write implies read.
type Keys struct{ Read, Write []string }

// The requests that each right allows. The history of a key is read with get and since, so it needs
// no entry.
var (
	readRequests  = []string{"get", "list", "since", "stale.get", "stale.list", "stale.since"}
	writeRequests = []string{"put", "delete", "renew", "batch"}
)

// Permissions expands k into the NATS permissions of a user, from which those for bundles and HTTP
// follow. The allow and deny lists of extra, which may be nil, are added.
func (k Keys) Permissions(user string, s protocol.Subjects, extra *server.Permissions) (*server.Permissions, error) {
	_ = s.Check() // fills in the defaults; invalid roots are reported elsewhere
	readable := slices.Concat(k.Read, k.Write)
	for _, prefix := range readable {
		if err := checkPrefix(prefix); err != nil {
			return nil, err
		}
	}
	// Neither allow list is ever empty, which nats-server would read as "everything".
	publish := &server.SubjectPermission{Allow: []string{s.KV + ".ack.>", s.Rights()}}
	subscribe := &server.SubjectPermission{Allow: []string{"_" + s.Watch + ".>", protocol.PrivateInbox(user) + ".>"}}
	for _, request := range readRequests {
		publish.Allow = append(publish.Allow, covering(s.KV+"."+request, readable)...)
	}
	for _, request := range writeRequests {
		publish.Allow = append(publish.Allow, covering(s.KV+"."+request, k.Write)...)
	}
	subscribe.Allow = append(subscribe.Allow, covering(s.Watch, readable)...)
	if extra != nil {
		merge(publish, extra.Publish)
		merge(subscribe, extra.Subscribe)
	}
	return &server.Permissions{Publish: publish, Subscribe: subscribe}, nil
}

// Prefixes is the inverse of [Keys.Permissions]. It reports false for a user without keys.
func Prefixes(p *server.Permissions, s protocol.Subjects) (protocol.Rights, bool) {
	_ = s.Check() // fills in the defaults
	if p == nil || p.Publish == nil || !slices.Contains(p.Publish.Allow, s.Rights()) {
		return protocol.Rights{}, false
	}
	allowed := func(request string) []string {
		prefixes := []string{}
		for _, subject := range p.Publish.Allow {
			if keys, ok := strings.CutPrefix(subject, s.KV+"."+request+"."); ok {
				prefixes = append(prefixes, fanout.PlainBlanks(strings.TrimSuffix(keys, ".>")))
			}
		}
		slices.Sort(prefixes)
		return slices.Compact(prefixes)
	}
	return protocol.Rights{Read: allowed("get"), Write: allowed("put")}, true
}

func checkPrefix(prefix string) error {
	if prefix == allKeys {
		return nil
	}
	if tokens := strings.Split(prefix, "."); slices.Contains(tokens, "*") || slices.Contains(tokens, ">") || slices.Contains(tokens, "") {
		return fmt.Errorf(`%q is not a key prefix; write "shop" for the key shop and all keys under it, or ">" for every key`, prefix)
	}
	key, err := fanout.ParseSubjectForm(prefix)
	if err != nil {
		return fmt.Errorf("%q is not a key prefix: %s", prefix, strings.TrimPrefix(err.Error(), "fanout: "))
	}
	if strings.HasSuffix(key, ".") {
		return fmt.Errorf("%q is not a key prefix; remove the dot at its end", prefix)
	}
	return nil
}

// covering returns the subjects under root for all keys with one of the prefixes. Clients may send
// non-ASCII white space as it is or percent-encoded.
func covering(root string, prefixes []string) (subjects []string) {
	for _, prefix := range prefixes {
		if prefix == allKeys {
			return []string{root, root + ".>"}
		}
		plain := fanout.PlainBlanks(prefix)
		for _, spelling := range slices.Compact([]string{plain, fanout.EscapeBlanks(plain)}) {
			subjects = append(subjects, root+"."+spelling, root+"."+spelling+".>")
		}
	}
	return subjects
}

func merge(into, extra *server.SubjectPermission) {
	if extra != nil {
		into.Allow, into.Deny = append(into.Allow, extra.Allow...), append(into.Deny, extra.Deny...)
	}
}
