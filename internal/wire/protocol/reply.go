package protocol

import (
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Entry is the result of reading a key.
type Entry struct {
	Value    []byte
	Revision uint64        // of the key's last change
	TTL      time.Duration // remaining TTL; 0 if the key does not expire or the time is not known
	form.Form
}

// AnswerError returns the error that the reply to a request contains, or nil: an [*Error], a
// [*ConflictError], a [*GoneError], a [*LateError], or [nats.ErrNoResponders].
func AnswerError(m *nats.Msg) error {
	if len(m.Data) == 0 && m.Header.Get("Status") == "503" {
		return nats.ErrNoResponders
	}
	text := m.Header.Get(micro.ErrorCodeHeader)
	if text == "" {
		return nil
	}
	code, err := strconv.Atoi(text)
	if err != nil {
		return &Error{Code: CodeInternal, Description: fmt.Sprintf("the error code is %.20q", text)}
	}
	if Code(code) == CodeLate {
		return &LateError{Forgotten: m.Header.Get(HeaderForgotten) == "true"}
	}
	description := m.Header.Get(micro.ErrorHeader)
	if present, err := strconv.ParseUint(m.Header.Get(HeaderPresentRev), 10, 64); err == nil && Code(code) == CodeConflict {
		return &ConflictError{Description: description, Revision: present}
	}
	if oldest, err := strconv.ParseUint(m.Header.Get(HeaderOldest), 10, 64); err == nil && Code(code) == CodeGone {
		restored, _ := time.Parse(time.RFC3339, m.Header.Get(HeaderRestored)) // zero if it is missing
		return &GoneError{Description: description, Oldest: oldest, Restored: restored}
	}
	return &Error{Code: Code(code), Description: description}
}

// AnswerRevision returns the revision in the reply to a request.
func AnswerRevision(m *nats.Msg) (uint64, error) {
	revision, err := strconv.ParseUint(m.Header.Get(HeaderRev), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("nats: malformed reply: header %s is %q", HeaderRev, m.Header.Get(HeaderRev))
	}
	return revision, nil
}
