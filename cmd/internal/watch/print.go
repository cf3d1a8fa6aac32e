package watch

import (
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// linePrinter returns a function that prints an event in readable form: time, operation, key,
// revision, value and any previous value.
func linePrinter(w io.Writer) func(*fanout.Event) error {
	format := connect.ValueFormatter(w)
	return func(e *fanout.Event) error {
		value := ""
		if e.Op == fanout.Put {
			value = "  " + format(e.Value)
		}
		if e.PrevPurged {
			value += "  (the previous value was purged)"
		} else if e.PrevValue != nil {
			value += "  (was " + format(e.PrevValue) + ")"
		}
		_, err := fmt.Fprintf(w, "%s  %-6s  %s  rev %d%s\n",
			clock(e.Time), e.Op, fanout.SubjectForm(e.Key), e.Revision, value)
		return err
	}
}

// clock formats the time of day. An event for a deletion that was only noticed later has no time.
func clock(t time.Time) string {
	if t.IsZero() {
		return "-           "
	}
	return t.Local().Format("15:04:05.000")
}

// object is an event as JSON.
type object struct {
	Key          string    `json:"key"` // escaped as in a subject
	Op           string    `json:"op"`
	Value        *string   `json:"value,omitempty"`        // of a put, if it is valid UTF-8
	ValueBase64  []byte    `json:"value_base64,omitempty"` // of a put, otherwise
	PrevValue    *string   `json:"prev_value,omitempty"`   // with --prev, like Value
	PrevBase64   []byte    `json:"prev_base64,omitempty"`
	PrevPurged   bool      `json:"prev_purged,omitempty"`
	Revision     uint64    `json:"revision"`
	PrevRevision uint64    `json:"prev_revision"`
	Time         time.Time `json:"time,omitzero"`      // missing for a deletion that was only noticed later
	Batch        string    `json:"batch,omitempty"`    // i/n for change i of n in a batch
	Position     string    `json:"position,omitempty"` // for --from
	form.Fields
}

// jsonPrinter returns a function that prints an event as one line of JSON.
func jsonPrinter(w io.Writer) func(e *fanout.Event, position string) error {
	encoder := jsonline.NewEncoder(w)
	return func(e *fanout.Event, position string) error {
		o := object{
			Key:          fanout.SubjectForm(e.Key),
			Op:           e.Op.String(),
			Revision:     e.Revision,
			PrevRevision: e.PrevRevision,
			PrevPurged:   e.PrevPurged,
			Time:         e.Time,
			Position:     position,
			Fields:       e.Fields(),
		}
		if e.Op == fanout.Put {
			o.Value, o.ValueBase64 = textOrBytes(e.Value)
		}
		if e.PrevValue != nil {
			o.PrevValue, o.PrevBase64 = textOrBytes(e.PrevValue)
		}
		if e.BatchSize > 1 {
			o.Batch = fmt.Sprintf("%d/%d", e.Batch, e.BatchSize)
		}
		return encoder.Encode(o)
	}
}

// textOrBytes returns a value as text if it is valid UTF-8, and otherwise as it is.
func textOrBytes(value []byte) (*string, []byte) {
	if utf8.Valid(value) {
		return new(string(value)), nil
	}
	return nil, value
}
