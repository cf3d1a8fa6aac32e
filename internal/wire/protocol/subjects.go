package protocol

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

// Default roots of [Subjects].
const (
	DefaultWatchRoot = "watch"
	DefaultKVRoot    = "kv"
)

// maxRootBytes leaves room for the longest key, percent-encoded, and a reply subject in the
// control line of a NATS server with default settings (4,096 bytes). The server closes a
// connection that sends a longer line.
const maxRootBytes = 128

// Subjects builds and parses the subjects of a cluster. An empty root stands for its default in
// all methods.
type Subjects struct {
	// Watch is the root of event subjects, of one or more tokens. Default "watch". Beacons,
	// acknowledgements and resets are under the same root with an underscore before it:
	// "_watch".
	Watch string
	// KV is the root of request subjects, of one or more tokens. Default "kv".
	KV string
}

// Check fills in the defaults. It returns an error that wraps [fanout.ErrBadOption] if a root is
// not a literal subject, is too long or reserved, or if one root contains the other.
func (s *Subjects) Check() error {
	s.Watch, s.KV = s.watchRoot(), s.kvRoot()
	for _, root := range []string{s.Watch, s.KV} {
		if _, err := fanout.ParseSubjectForm(root); err != nil || strings.HasPrefix(root, "$") || strings.HasPrefix(root, "_") {
			return fmt.Errorf("%w: subject root %q; use tokens of letters and digits separated by dots, such as %q", fanout.ErrBadOption, root, DefaultWatchRoot)
		}
	}
	for _, root := range []string{s.Watch, s.KV} {
		if len(root) > maxRootBytes {
			return fmt.Errorf("%w: a subject root is %d bytes; the limit is %d", fanout.ErrBadOption, len(root), maxRootBytes)
		}
	}
	if under(s.Watch, "INBOX") || under(s.Watch, "GR_") {
		// Beacons would go to "_INBOX" or "_GR_". Under the first, only a node's publisher could
		// then publish, so no reply would arrive. Under the second, NATS servers let no client
		// publish, not even a node.
		return fmt.Errorf("%w: subject root %q; it is reserved, choose another", fanout.ErrBadOption, s.Watch)
	}
	if under(s.Watch, s.KV) || under(s.KV, s.Watch) {
		return fmt.Errorf("%w: subject roots %q and %q; neither may contain the other", fanout.ErrBadOption, s.Watch, s.KV)
	}
	return nil
}

func (s Subjects) watchRoot() string { return cmp.Or(s.Watch, DefaultWatchRoot) }

func (s Subjects) kvRoot() string { return cmp.Or(s.KV, DefaultKVRoot) }

func under(subject, root string) bool {
	return subject == root || strings.HasPrefix(subject, root+".")
}

// Event returns the subject of a key's events: watch.<subject form>, with whitespace
// percent-encoded.
func (s Subjects) Event(key string) string {
	return s.watchRoot() + "." + fanout.EscapeBlanks(fanout.SubjectForm(key))
}

// Events returns the subject to subscribe to for the events of all keys that match pattern.
func (s Subjects) Events(pattern string) string {
	return s.watchRoot() + "." + fanout.EscapeBlanks(pattern)
}

// Key returns the key of an event's subject. The error wraps [fanout.ErrBadKey].
func (s Subjects) Key(subject string) (string, error) {
	form, ok := strings.CutPrefix(subject, s.watchRoot()+".")
	if !ok {
		return "", fmt.Errorf("%w: subject %q is not under %q", fanout.ErrBadKey, subject, s.watchRoot())
	}
	return fanout.ParseSubjectForm(form)
}

// Beacon returns the subject on which the leader publishes a [Beacon].
func (s Subjects) Beacon() string { return "_" + s.watchRoot() + ".beacon" }

// SlowBeacon returns the subject on which the leader repeats some beacons while they have a
// [Beacon.Period].
func (s Subjects) SlowBeacon() string { return "_" + s.watchRoot() + ".slow" }

// Progress returns the subject on which the leader reports the published revision to the other
// nodes between beacons. The message is the last [Beacon] with newer revisions, and its After
// equals its Seq.
func (s Subjects) Progress() string { return "_" + s.watchRoot() + ".progress" }

// Ack returns the subject on which nodes acknowledge beacons with an [Ack].
func (s Subjects) Ack() string { return "_" + s.watchRoot() + ".ack" }

// Flood returns the root of the subjects on which the nodes ask the leader whether writes arrive too
// fast, and get its replies.
func (s Subjects) Flood() string { return "_" + s.watchRoot() + ".flood" }

// Reset returns the subject on which the leader publishes a [Reset].
func (s Subjects) Reset() string { return "_" + s.watchRoot() + ".reset" }

// Request returns the subject of a request for a key: kv.put.<subject form>, for example. Non-ASCII
// whitespace stays as it is. Nodes also accept it percent-encoded.
func (s Subjects) Request(op, key string) string {
	return s.kvRoot() + "." + op + "." + fanout.SubjectForm(key)
}

// Batch returns the subject of a batch whose keys are all within a scope: kv.batch.<scope>. The
// empty scope contains every key.
func (s Subjects) Batch(scope string) string {
	if scope == "" {
		return s.kvRoot() + ".batch"
	}
	return s.kvRoot() + ".batch." + scope
}

// BatchScope returns the smallest scope that contains the keys of all operations, in subject form.
func BatchScope(operations []Operation) string {
	forms := make([]string, len(operations))
	for i, o := range operations {
		forms[i] = o.Match()
	}
	return CommonScope(forms)
}

// CommonScope returns the smallest scope that contains all patterns: the tokens that they have in
// common before the first wildcard.
func CommonScope(patterns []string) string {
	var common []string
	scope := ""
	for i, pattern := range patterns {
		if i > 0 && (len(common) == 0 || under(pattern, scope)) {
			continue
		}
		tokens := strings.Split(pattern, ".")
		if i == 0 {
			common = tokens
		}
		n := 0
		for n < min(len(common), len(tokens)) && tokens[n] == common[n] && tokens[n] != "*" && tokens[n] != ">" {
			n++
		}
		common = common[:n]
		scope = strings.Join(common, ".")
	}
	return scope
}

// CheckBatchScope returns an [*Error] if a key is outside the scope that the subject of a batch
// specifies. NATS permissions see only the subject, so this check is what confines a user to a
// prefix.
func (s Subjects) CheckBatchScope(subject string, operations []Operation) error {
	scope, scoped := strings.CutPrefix(fanout.PlainBlanks(subject), fanout.PlainBlanks(s.Batch(""))+".")
	if !scoped {
		return nil
	}
	for i, o := range operations {
		if form := o.Match(); !under(form, scope) {
			return &Error{CodeBadRequest, fmt.Sprintf("operation %d of the batch: the key is %.100q, but the subject allows only %.100s and keys under it", i, form, scope)}
		}
	}
	return nil
}

// PublishedByNodes returns the subjects on which only nodes may publish. A client with that
// permission could forge events.
func (s Subjects) PublishedByNodes() []string {
	return []string{s.watchRoot() + ".>", "_" + s.watchRoot() + ".>", s.AllBundles()}
}

// AnsweredByNodes returns the subjects to which only nodes may subscribe. A client with that
// permission could read requests, or reply to them in place of the leader.
func (s Subjects) AnsweredByNodes() []string {
	return []string{s.kvRoot() + ".>"}
}

// PrivateInbox returns the inbox prefix that is reserved for a user, such as _INBOX_shop. The name
// of an NKey user is its public key. Bytes other than ASCII letters, digits, - and _ become = and
// two hex digits, so that the prefix is a single token and no two users share one.
func PrivateInbox(user string) string {
	prefix := []byte("_INBOX_")
	for _, c := range []byte(user) {
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_' {
			prefix = append(prefix, c)
		} else {
			prefix = fmt.Appendf(prefix, "=%02X", c)
		}
	}
	return string(prefix)
}

// Reserved returns a function that reports whether a message on a subject would be an event, a
// message between nodes, or a request to the store or to NATS itself. Nodes never reply there.
func Reserved(s Subjects) func(subject string) bool {
	prefixes := []string{"$"}
	for _, pattern := range append(s.PublishedByNodes(), s.AnsweredByNodes()...) {
		prefixes = append(prefixes, strings.TrimSuffix(pattern, ">"))
	}
	return func(subject string) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(subject, prefix) })
	}
}
