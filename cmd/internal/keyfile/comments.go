package keyfile

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// keyComment returns the comment line that records the key and TTL of the next entry, or "" if the
// entry has no TTL and is not renamed. With Typed, a key with an escape is written as the list of its
// names, which is easier to read than %252E.
func (c Codec) keyComment(e Entry, renamed bool) string {
	if !renamed && e.TTL == 0 {
		return ""
	}
	comment := "# key: " + fanout.EscapeBlanks(fanout.SubjectForm(e.Key))
	if names := c.Rule().Names(e.Key, e.Spelling); strings.Join(names, ".") != e.Key && typed.Key(names) == e.Key && utf8.ValidString(e.Key) {
		for i, name := range names {
			names[i] = strings.ReplaceAll(quote(name), " ", `\u0020`)
		}
		comment = "# path: [" + strings.Join(names, ",") + "]"
	}
	if e.TTL != 0 {
		comment += " ttl: " + e.TTL.String()
	}
	return comment + "\n"
}

// parseKeyComment is the inverse of [Codec.keyComment]. The key is empty for any other comment.
func parseKeyComment(comment string) (key string, ttl time.Duration) {
	fields := strings.Fields(comment)
	if len(fields) != 3 && len(fields) != 5 || fields[0] != "#" {
		return "", 0
	}
	if len(fields) == 5 {
		var ok bool
		if ttl, ok = protocol.ParseTTL(fields[4]); !ok || fields[3] != "ttl:" {
			return "", 0
		}
	}
	var names []string
	if fields[1] == "path:" && json.Unmarshal([]byte(fields[2]), &names) == nil {
		return typed.Key(names), ttl
	}
	if key, err := fanout.ParseSubjectForm(fields[2]); fields[1] == "key:" && err == nil {
		return key, ttl
	}
	return "", 0
}

// keyComments applies the key comments of a .env or .properties file. People edit these files, so a
// comment applies to its name anywhere below it. The first spelling that uses a comment keeps it,
// because with KeepCase another one is another key.
type keyComments struct {
	d       *decoder
	namesOf func(key string) []string // the spellings of a key, as they are decoded without a comment
	unused  map[string]*commentedKey  // by each spelling
	used    map[string]*commentedKey  // by the spelling that used it
}

type commentedKey struct {
	line  int32
	key   string
	ttl   time.Duration
	names []string // nil once it is used
}

func newKeyComments(d *decoder, namesOf func(key string) []string) *keyComments {
	return &keyComments{d, namesOf, make(map[string]*commentedKey), make(map[string]*commentedKey)}
}

// read records a comment if it is a key comment.
func (c *keyComments) read(line int32, comment string) {
	if key, ttl := parseKeyComment(comment); key != "" {
		k := &commentedKey{line, key, ttl, c.namesOf(key)}
		for _, name := range k.names {
			c.unused[name] = k
		}
	}
}

// add adds an entry to the file, with the key and TTL of its comment if it has one.
func (c *keyComments) add(line int32, e Entry) error {
	if k := c.unused[e.Key]; k != nil {
		if first, ok := c.d.seen[e.Key]; ok && k.key != e.Key {
			return alreadySet(line, e.Key, c.d.Entries[first.entry].Line)
		}
		for _, name := range k.names {
			if c.unused[name] == k {
				delete(c.unused, name)
			}
		}
		c.used[e.Key], k.names = k, nil
	}
	if k := c.used[e.Key]; k != nil {
		if k.key != e.Key {
			e.Spelling = 0 // it was that of the name in the file
		}
		e.Key, e.TTL = k.key, k.ttl
	}
	if c.d.typed && !bytes.Equal(typed.Typed.Text(e.Value, 0), e.Value) { // quotes, and the word null, are content
		e.Type = form.String
	}
	return c.d.add(line, e)
}

// checkPlacement rejects a name that is set only above its comment.
func (c *keyComments) checkPlacement() error {
	for _, e := range c.d.Entries {
		if k := c.unused[e.Key]; k != nil && (k.key != e.Key || k.ttl != e.TTL) {
			return document.Errorf(e.Line, "%s is above its key comment in line %d; move the comment above it, or remove the comment", fanout.SubjectForm(e.Key), k.line)
		}
	}
	return nil
}
