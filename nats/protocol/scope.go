package protocol

import (
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

// Batch returns the subject of a batch whose keys are all within a scope: kv.batch.<scope>. The empty scope contains
// every key.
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
		forms[i] = fanout.SubjectForm(o.Key)
	}
	return CommonScope(forms)
}

// CheckBatchScope returns an [*Error] if a key is outside the scope that the subject of a batch specifies. NATS
// permissions see only the subject, so this check is what confines a user to a prefix.
func (s Subjects) CheckBatchScope(subject string, operations []Operation) error {
	scope, scoped := strings.CutPrefix(fanout.PlainBlanks(subject), fanout.PlainBlanks(s.Batch(""))+".")
	if !scoped {
		return nil
	}
	for i, o := range operations {
		if form := fanout.SubjectForm(o.Key); !under(form, scope) {
			return &Error{CodeBadRequest, fmt.Sprintf("operation %d of the batch: the key is %.100q, but the subject allows only %.100s and keys under it", i, form, scope)}
		}
	}
	return nil
}

// PrivateInbox returns the inbox prefix that is reserved for a user, such as _INBOX_shop. The name of an NKey user is
// its public key. Bytes other than ASCII letters, digits, - and _ become = and two hex digits, so that the prefix is a
// single token and no two users share one.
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
