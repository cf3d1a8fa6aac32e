package protocol

import (
	"fmt"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
)

// OperationKind is the kind of an [Operation].
type OperationKind uint8

// Kinds of operations.
const (
	// OpWrite is a put, or a delete if Operation.Delete is set.
	OpWrite OperationKind = iota
	// OpRenew resets the TTL of an existing key. The key keeps its revision, and there is no event.
	OpRenew
	// OpCheck changes nothing. The batch fails if the key is not at Operation.IfRevision.
	OpCheck
	// OpUnchanged changes nothing. The batch fails if a key without a TTL that starts with
	// Operation.Key has been created, changed or deleted after Operation.IfRevision. Operation.Key
	// ends with a dot, or is empty for all keys.
	OpUnchanged
	// OpPurgeHistory drops the older versions of an existing key, which keeps its value. It is sent as
	// a delete with [PurgeHistory], and is not for batches.
	OpPurgeHistory
)

// Operation is a write of one key, alone or as part of a batch.
type Operation struct {
	Delete     bool // true for a delete, false for a put
	Key        string
	Value      []byte        // of a put; the store may keep the slice
	IfRevision *uint64       // revision that the key must have, 0 if it must not exist; nil for no condition
	TTL        time.Duration // TTL of a put or renewal; 0 if the key does not expire
	Kind       OperationKind // the zero value is a put or a delete
	KeepTTL    bool          // a put keeps the key's deadline, if it has one; excludes TTL
	Purge      bool          // a delete also drops the key's history
	form.Form                // of a put; a zero type, spelling or place keeps the key's own
	// Author is set by the node that receives the request, and is the same for all operations of a
	// batch. Clients send [HeaderAuthor] instead.
	Author keyhistory.Author
}

// shapes lists all operations, and so defines what requests and batches accept.
var shapes = []shape{
	{"put", Operation{}, []string{HeaderIfRev, HeaderRequestID, HeaderTTL, HeaderKeepTTL, HeaderSetBlank, HeaderSetType, HeaderSetSpelling, HeaderSetPlace, HeaderMessage}, must, may, may, "a put takes one value; set either value or base64"},
	{"delete", Operation{Delete: true}, []string{HeaderIfRev, HeaderRequestID, HeaderPurge, HeaderMessage}, never, never, may, "a delete takes no value or ttl; omit them"},
	{"renew", Operation{Kind: OpRenew}, []string{HeaderIfRev, HeaderRequestID, HeaderTTL, HeaderMessage}, never, must, may, "a renew takes a ttl and no value"},
	{"check", Operation{Kind: OpCheck}, nil, never, never, must, "a check takes if_rev, and no value or ttl; use revision 0 for a key that must not exist"},
	{"unchanged", Operation{Kind: OpUnchanged}, nil, never, never, never, "an unchanged takes match and since, and no other field"},
}

// shape describes how an operation is encoded in requests and batches.
type shape struct {
	name              string
	kind              Operation // without key and values
	headers           []string  // accepted by the single-key request; nil if there is no such request
	value, ttl, ifRev need      // which fields it takes in a batch
	usage             string    // error message for a wrong combination of fields
}

// need is whether a field is forbidden, optional or required.
type need uint8

const (
	never need = iota
	may
	must
)

func (n need) allows(has bool) bool { return n == may || has == (n == must) }

// shape returns the shape of the operation, or a zero shape if the kind is unknown.
func (o *Operation) shape() *shape {
	for i := range shapes {
		if f := &shapes[i]; o.Kind == f.kind.Kind && (o.Delete == f.kind.Delete || o.Kind != OpWrite) {
			return f
		}
	}
	return new(shape)
}

// Name returns the name of the operation in subjects and batches: put, delete, renew, check or
// unchanged.
func (o Operation) Name() string {
	if o.Kind == OpPurgeHistory {
		return "delete"
	}
	return o.shape().name
}

// HasValue reports whether the operation has a value.
func (o Operation) HasValue() bool { return o.shape().value == must }

// Match returns the keys that the operation concerns: the subject form of its key, or the pattern of
// an [OpUnchanged].
func (o Operation) Match() string {
	if o.Kind != OpUnchanged {
		return fanout.SubjectForm(o.Key)
	}
	return strings.TrimSuffix(fanout.SubjectForm(o.Key+"x"), "x") + ">" // a dot at the end would be escaped
}

// parsePrefix is the inverse of [Operation.Match] for an [OpUnchanged].
func parsePrefix(match string) (prefix string, err error) {
	if match == ">" {
		return "", nil
	}
	if prefix, ok := strings.CutSuffix(match, ".>"); ok {
		if key, err := fanout.ParseSubjectForm(prefix + ".x"); err == nil {
			return strings.TrimSuffix(key, "x"), nil
		}
	}
	return "", &Error{CodeBadRequest, fmt.Sprintf("match is %.100q; use a prefix followed by .>, such as app.>, or > for all keys", match)}
}

// CheckKeepTTL returns an [*Error] if KeepTTL is set where it has no meaning.
func (o Operation) CheckKeepTTL() error {
	switch {
	case o.KeepTTL && !o.HasValue():
		return &Error{CodeBadRequest, "only a put can keep a TTL; omit that option"}
	case o.KeepTTL && o.TTL != 0:
		return &Error{CodeBadRequest, "a put cannot both set a TTL and keep the key's TTL; choose one"}
	}
	return nil
}

// Writes yields one operation of each kind that has its own request, with the headers that the
// request accepts.
func Writes(yield func(o Operation, headers []string) bool) {
	for _, f := range shapes {
		if f.headers != nil && !yield(f.kind, f.headers) {
			return
		}
	}
}
