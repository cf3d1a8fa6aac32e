package protocol

import (
	"bytes"
	"encoding/json"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
)

// Headers for the history. They extend existing requests instead of adding subjects, so the
// permission to read or delete a key also covers its history.
const (
	// HeaderHistory is "true" in a get request for the versions of the key; see [EncodeHistory]. In
	// a since request it selects the changes recorded in the history, which excludes keys with a
	// TTL.
	HeaderHistory = "Kv-History"
	// HeaderAtRev in a get request asks for the value that the key had at this revision. In a
	// since request with HeaderHistory, it asks for that of each changed key.
	HeaderAtRev = "Kv-At-Rev"
	// HeaderPurge is "true" in a delete request that also drops the key's history.
	HeaderPurge = "Kv-Purge"
	// PurgeHistory as the value of HeaderPurge drops only the older versions, and keeps the key.
	PurgeHistory = "history"
	// HeaderMessage is recorded in the history, beside the author of a write.
	HeaderMessage = "Kv-Message"
	// HeaderAuthor names the author of a write, over NATS and HTTP.
	HeaderAuthor = "Watch-Author"
)

// ParseAuthor returns the author that a client claims in the values of [HeaderAuthor]. The error is
// an [*Error].
func ParseAuthor(values []string) (keyhistory.Author, error) {
	switch len(values) {
	case 0:
		return keyhistory.Author{}, nil
	case 1:
		if err := authorname.Check(values[0]); err != nil {
			return keyhistory.Author{}, &Error{CodeBadRequest, fmt.Sprintf("header %s: %v", HeaderAuthor, err)}
		}
		return keyhistory.Author{Name: values[0]}, nil
	}
	return keyhistory.Author{}, &Error{CodeBadRequest, fmt.Sprintf("header %s appears %d times; send it once", HeaderAuthor, len(values))}
}

// InlineBytes is the total size of the values that the reply to a history request includes.
const InlineBytes = 64 << 10

type wireHistory struct {
	Key      string        `json:"key"` // in its subject form
	Versions []wireVersion `json:"versions"`
}

type wireVersion struct {
	Op       keyhistory.Kind `json:"op"`
	Revision uint64          `json:"revision"`
	Time     time.Time       `json:"time,omitzero"`
	Author   string          `json:"author,omitempty"`
	Verified bool            `json:"verified,omitempty"`
	Message  string          `json:"message,omitempty"`
	Size     int             `json:"size"`
	Value    *string         `json:"value,omitempty"`
	Base64   []byte          `json:"base64,omitempty"` // the value, if it is not valid UTF-8
	form.Fields
}

// EncodeHistory returns the JSON reply to a history request, over NATS and HTTP. It includes values
// up to a total of inline bytes. The others have only a size, and the client fetches them by
// revision.
func EncodeHistory(key string, versions []keyhistory.Version, inline int) ([]byte, error) {
	wire := wireHistory{Key: fanout.SubjectForm(key), Versions: make([]wireVersion, len(versions))}
	for i, v := range versions {
		w := wireVersion{Op: v.Kind, Revision: v.Revision, Time: v.Time, Author: v.Author.Name, Verified: v.Author.Verified,
			Message: v.Author.Message, Size: len(v.Value), Fields: v.Fields()}
		if v.Kind == keyhistory.Put && w.Size <= inline {
			inline -= w.Size
			if utf8.Valid(v.Value) {
				w.Value = new(string(v.Value))
			} else {
				w.Base64 = v.Value
			}
		}
		wire.Versions[i] = w
	}
	var data bytes.Buffer
	e := jsonline.NewEncoder(&data)
	if err := e.Encode(wire); err != nil {
		return nil, fmt.Errorf("nats: encode the history: %w", err)
	}
	return data.Bytes(), nil
}

// DecodeHistory is the inverse of [EncodeHistory]. A put whose value was omitted has a nil Value.
func DecodeHistory(data []byte) ([]keyhistory.Version, error) {
	var wire wireHistory
	if err := json.Unmarshal(data, &wire); err != nil {
		return nil, fmt.Errorf("nats: malformed history: %w", err)
	}
	versions := make([]keyhistory.Version, len(wire.Versions))
	for i, w := range wire.Versions {
		author := keyhistory.Author{Name: w.Author, Verified: w.Verified, Message: w.Message}
		versions[i] = keyhistory.Version{Kind: w.Op, Value: w.Base64, Revision: w.Revision, Time: w.Time, Author: author, Form: w.Form()}
		if w.Value != nil {
			versions[i].Value = append([]byte{}, *w.Value...)
		}
	}
	return versions, nil
}
