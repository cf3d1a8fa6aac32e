package mirror

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// format changes only if older readers would misread the file. They ignore unknown fields.
const format = 1

// document is the content of a file. Pointers distinguish a missing field from an empty one.
type document struct {
	Format   int        `json:"format"`
	Pattern  string     `json:"pattern"` // see [Scope.String]; non-ASCII whitespace is not escaped
	Cluster  string     `json:"cluster"`
	Servers  []string   `json:"servers,omitempty"` // see addresses
	Revision *uint64    `json:"revision"`
	Saved    *time.Time `json:"saved"`
	Forms    bool       `json:"forms,omitempty"` // always written, or a process of 0.21 would rewrite the file
	Keys     []entry    `json:"keys"`            // sorted within each layer
}

// entry is a key as the HTTP API lists it.
type entry struct {
	Key      string  `json:"key"` // in subject form
	Value    *string `json:"value,omitempty"`
	Base64   []byte  `json:"base64,omitempty"` // instead of a value that is not UTF-8
	Revision uint64  `json:"revision"`
	form.Fields
}

func encode(scope Scope, s *Snapshot, servers []string, now time.Time) ([]byte, error) {
	pattern, stored := fanout.PlainBlanks(scope.String()), Stored(s.State)
	d := document{
		Format: format, Pattern: pattern, Cluster: clusterid.At(0, s.Cluster).Cluster, Servers: servers, Revision: new(stored.Revision()),
		Saved: new(now.UTC().Truncate(time.Second)), Forms: true, Keys: make([]entry, 0, stored.Len()),
	}
	for e := range stored.All() {
		key := entry{Key: fanout.SubjectForm(e.Key), Revision: e.Revision, Fields: e.Fields()}
		if utf8.Valid(e.Value) {
			key.Value = new(string(e.Value))
		} else {
			key.Base64 = e.Value
		}
		d.Keys = append(d.Keys, key)
	}
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false) // most patterns end with >
	err := encoder.Encode(d)
	return b.Bytes(), err
}

func decode(scope Scope, data []byte) (*Snapshot, error) {
	pattern := fanout.PlainBlanks(scope.String())
	data, err := textfile.Decode(data)
	if err != nil {
		return nil, errors.New("it is corrupt: it is not UTF-8")
	}
	var d document
	err = json.Unmarshal(data, &d) // sets the format even if other fields have other types
	switch {
	case d.Format != 0 && d.Format != format:
		return nil, fmt.Errorf("it has format %d, and this version reads format %d", d.Format, format)
	case err != nil:
		return nil, fmt.Errorf("it is corrupt: %w", jsonerr.Plain(err))
	case d.Format == 0 || d.Revision == nil || d.Saved == nil || d.Keys == nil:
		return nil, errors.New("it is corrupt: it needs the fields format, revision, saved and keys")
	case jsonerr.UnpairedSurrogate(data) != "":
		return nil, errors.New("it is corrupt: it contains half of a surrogate pair")
	case fanout.PlainBlanks(d.Pattern) != pattern:
		return nil, fmt.Errorf("it is for the pattern %.100q, not %q", d.Pattern, pattern)
	}
	filter, err := fanout.UnionFilter(scope.Patterns...)
	if err != nil {
		return nil, err
	}
	puts := make([]*fanout.Event, len(d.Keys))
	for i, e := range d.Keys {
		key, err := fanout.ParseSubjectForm(e.Key)
		if err != nil || !filter.Match(key) {
			return nil, fmt.Errorf("it is corrupt: the pattern does not match its key %.100q", e.Key)
		}
		if (e.Value == nil) == (e.Base64 == nil) {
			return nil, fmt.Errorf("it is corrupt: its key %.100q needs either value or base64", e.Key)
		}
		puts[i] = &fanout.Event{Op: fanout.Put, Key: key, Value: e.Base64, Revision: e.Revision, Form: e.Form()}
		if e.Value != nil {
			puts[i].Value = []byte(*e.Value)
		}
	}
	s := scope.State(*d.Revision, puts)
	if Stored(s).Len() != len(puts) {
		return nil, errors.New("it is corrupt: it lists a key twice")
	}
	return &Snapshot{State: s, Cluster: d.Cluster, Saved: *d.Saved, servers: d.Servers}, nil
}
