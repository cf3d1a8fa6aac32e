package keyfile

import (
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// addDocument adds the entries of a top-level map, unless their keys would take too much memory.
func (d *decoder) addDocument(root document.Node) error {
	if int64(d.size)+keyBytes(0, root) > document.MaxExpandedBytes {
		return document.ErrTooManyKeys
	}
	return d.addMembers(nil, root)
}

// keyBytes returns the total length of the keys in a map, each after a prefix of this length.
func keyBytes(prefix int, n document.Node) (total int64) {
	for _, m := range n.Children {
		if isBranch(m) && !isWrapper(m) {
			total += keyBytes(prefix+len(m.Name)+1, m)
		} else {
			total += int64(prefix + len(m.Name))
		}
	}
	return total
}

// addMembers adds the entries of the map that the names in path lead to.
func (d *decoder) addMembers(path []string, n document.Node) error {
	path = append(path, "")
	for _, m := range n.Children {
		path[len(path)-1] = m.Name
		if err := d.addMember(path, m); err != nil {
			return err
		}
	}
	return nil
}

func (d *decoder) addMember(path []string, m document.Node) (err error) {
	e := Entry{}
	if e.Key, e.Spelling, err = keyOf(path); err != nil {
		return document.Errorf(m.Line, "%w", err)
	}
	if err := checkQuoting(e.Key, m); err != nil {
		return err
	}
	wrapped := isWrapper(m)
	if isBranch(m) && !wrapped {
		if len(e.Key) >= fanout.MaxKeyBytes {
			return document.Errorf(m.Line, "the key %.40q… is too long; the limit is %d bytes", e.Key, fanout.MaxKeyBytes)
		}
		return d.addMembers(path, m)
	}
	if err := checkQuotingInside(e.Key, m); err != nil {
		return err
	}
	if !wrapped {
		e.Value, e.Type = storedValue(m)
		e.SetBlank(m.Blank)
	} else if err := unwrap(&e, m); err != nil {
		return err
	}
	return d.add(m.Line, e)
}

// emptyNameKey, without a spelling, stands for an empty name at the top level, because no key is empty.
const emptyNameKey = "%"

// keyOf returns the key for the names that lead to a value.
//
// The escapes that [nameOf] writes for a key without a spelling are decoded, and that key gets no
// spelling again, so that it is written the same way. From a name with any other escape on, names
// are literal.
func keyOf(path []string) (string, form.Spelling, error) {
	written := strings.Join(path, ".")
	if written == "" {
		return emptyNameKey, form.NoSpelling, nil
	}
	spelling, err := SpellingOf(path)
	if foreign := slices.IndexFunc(path, hasForeignEscape); foreign >= 0 {
		literal := strings.Join(path[foreign:], ".")
		return unescape(strings.TrimSuffix(written, literal)) + literal, spelling, err
	}
	key := unescape(written)
	if key != written && spelling == form.Plain {
		spelling = form.NoSpelling
	}
	return key, spelling, err
}
