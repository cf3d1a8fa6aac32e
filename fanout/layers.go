package fanout

import (
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/internal/keytree"
)

// layer is one of several patterns whose keys a mirror merges. A key's name is what follows the
// layer's prefix, and a later layer overrides an earlier one, name by name.
type layer struct {
	pattern string
	prefix  string
	filter  *Filter // nil if the pattern matches every key under the prefix
}

// parseLayers returns the layers of patterns. The error wraps [ErrBadPattern].
func parseLayers(patterns []string) ([]layer, error) {
	if err := CheckPatterns(patterns...); err != nil {
		return nil, err
	}
	layers := make([]layer, len(patterns))
	for i, pattern := range patterns {
		if literal(pattern) {
			return nil, fmt.Errorf("%w: %q is a single key; a layer is a pattern such as %q", ErrBadPattern, pattern, pattern+".>")
		}
		filter := newPatternFilter(PlainBlanks(pattern))
		layers[i] = layer{pattern: pattern, prefix: filter.Prefix()}
		if strings.Contains(pattern, "*") {
			layers[i].filter = &filter
		}
	}
	return layers, nil
}

func (l *layer) has(key string) bool {
	return len(key) > len(l.prefix) && strings.HasPrefix(key, l.prefix) && (l.filter == nil || l.filter.Match(key))
}

// merger turns the changes of stored keys into those of their names.
type merger struct {
	layers []layer
	stored []keytree.Tree[*Event] // for each layer, including the keys that are overridden
	newest uint64                 // the highest revision of any change
}

func newMerger(layers []layer) *merger {
	return &merger{layers: layers, stored: make([]keytree.Tree[*Event], len(layers))}
}

// load adds all keys of the next layer to merged. It shares their tree instead of building one.
func (m *merger) load(i int, keys *State, merged *keytree.Tree[*Event]) {
	shared := *keys.entries // Copy modifies its receiver
	m.stored[i], m.newest = shared.Copy(), max(m.newest, keys.revision)
	var block []Event // an allocation for each key would take a third of the time
	for key, e := range keys.entries.All("", "", 0) {
		if len(block) == 0 {
			block = make([]Event, 16)
		}
		renamed := &block[0]
		*renamed, block = *e.owned(), block[1:]
		renamed.Key, renamed.layer = key[len(m.layers[i].prefix):], uint8(i)
		merged.Set(renamed.Key, e.Revision, renamed)
	}
}

// apply records the change of a stored key. It returns the resulting change of merged, or nil if a
// later layer overrides the key.
func (m *merger) apply(e *Event, merged *keytree.Tree[*Event]) *Event {
	i := 0
	for !m.layers[i].has(e.Key) {
		i++
	}
	m.newest = max(m.newest, e.Revision)
	if e.Op == Put {
		m.stored[i].Set(e.Key, e.Revision, e)
	} else {
		m.stored[i].Delete(e.Key)
	}
	name := e.Key[len(m.layers[i].prefix):]
	if shown := merged.Get(name); shown != nil && int(shown.layer) > i {
		return nil
	}
	for below := i - 1; below >= 0 && e.Op != Put; below-- {
		if overridden := m.stored[below].Get(m.layers[below].prefix + name); overridden != nil {
			e, i = overridden, below
		}
	}
	renamed := *e
	renamed.Key, renamed.layer = name, uint8(i)
	return &renamed
}

// state returns the stored keys, which include every change up to a revision.
func (m *merger) state(revision uint64) *State {
	s := &State{revision: max(revision, m.newest), parts: make([]keytree.Tree[*Event], len(m.stored))}
	for i := range m.stored {
		s.parts[i] = m.stored[i].Copy()
	}
	return s
}

// StoredKey returns the key in the store from which a state of layers takes the value of key, such
// as "shop.db.port" for "db.port". Without layers, or if there is no such key, it returns key.
func (s *State) StoredKey(key string) string {
	if s.layers != nil {
		if e := s.Entry(key); e != nil {
			return s.layers[e.layer].prefix + key
		}
	}
	return key
}

// unmerged returns the keys as they are stored. For layers, its revision is the highest that any of
// them is known to have reached.
func (s *State) unmerged() *State {
	if s.stored != nil {
		return s.stored
	}
	return s
}
