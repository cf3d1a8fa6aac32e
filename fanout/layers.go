package fanout

import (
	"iter"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/keytree"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// layer is one of several patterns whose keys a mirror merges. A key's name is what follows the
// layer's prefix, and a later layer overrides an earlier one, name by name.
type layer struct {
	pattern string
	prefix  string
	filter  *Filter // nil if the pattern matches every key under the prefix
}

// parseLayers returns the layers of patterns, which must pass [CheckPatterns] and have wildcards.
func parseLayers(patterns []string) []layer {
	layers := make([]layer, len(patterns))
	for i, pattern := range patterns {
		filter := newPatternFilter(PlainBlanks(pattern))
		layers[i] = layer{pattern: pattern, prefix: filter.Prefix()}
		if strings.Contains(pattern, "*") {
			layers[i].filter = &filter
		}
	}
	return layers
}

func (l *layer) has(key string) bool {
	return len(key) > len(l.prefix) && strings.HasPrefix(key, l.prefix) && (l.filter == nil || l.filter.Match(key))
}

// layerPair holds the positions of two layers, four bits each: the one that provides the value of a
// name, and the earliest one whose value that overrides.
type layerPair uint8

func onlyLayer(i int) layerPair { return layerPair(i<<4 | i) }

func (p layerPair) top() int   { return int(p & 15) }
func (p layerPair) first() int { return int(p >> 4) }

// inherit makes e, which is a copy, the override of below. It takes what its form lacks from below,
// and also its rank, so that overriding an entry does not move it.
func (e *Event) inherit(below *Event) {
	if e.Place().IsRank() && below.Place() != form.WholeFile {
		e.SetPlace(0)
	}
	e.Form = e.Over(below.PassedOn(below.Value), e.Value)
	e.layers = below.layers&^15 | e.layers&15
}

// merger turns the changes of stored keys into those of their names. Besides overriding a name, a
// key takes what its form lacks from the one that it overrides, and may clear those under it.
// A blank or {} can instead yield to the earlier layers.
type merger struct {
	layers   []layer
	stored   []keytree.Tree[*Event] // for each layer, including the keys that are overridden
	clearing map[layerName]bool     // the stored keys for which [clears] is true
	empty    map[layerName]bool     // those after the first layer for which [isEmpty] is true
	newest   uint64                 // the highest revision of any change
}

type layerName struct {
	layer int
	name  string
}

func newMerger(layers []layer) *merger {
	return &merger{
		layers: layers, stored: make([]keytree.Tree[*Event], len(layers)),
		clearing: make(map[layerName]bool), empty: make(map[layerName]bool),
	}
}

// clears reports whether a stored key removes the keys that earlier layers have under it. Without
// a type of its own, null is only a placeholder, as it was before there were types.
func clears(e *Event) bool { return e.Op == Put && e.IsNull(e.Value) && !e.IsBlank() }

// isEmpty reports whether a stored key is a blank, or {} with a type of its own.
func isEmpty(e *Event) bool {
	return e.Op == Put && e.Type == form.JSON && !clears(e) && typed.Plain.Read(e.Value, e.Type).IsPlaceholder()
}

// parents yields what precedes each dot of a name, with the number of that dot from the end.
func parents(name string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for dot, rest := 1, name; ; dot++ {
			end := strings.LastIndexByte(rest, '.')
			if end < 0 || !yield(dot, rest[:end]) {
				return
			}
			rest = rest[:end]
		}
	}
}

// isCleared reports whether a layer removes a name that an earlier one has with this spelling.
func (m *merger) isCleared(layer int, name string, spelling form.Spelling) bool {
	if len(m.clearing) == 0 {
		return false
	}
	for dot, parent := range parents(name) {
		if m.clearing[layerName{layer, parent}] && !spelling.IsInnerDot(dot) {
			return true
		}
	}
	return false
}

// yields reports whether the stored key e changes nothing: it is a blank over an earlier value, or
// is empty and over an earlier map, which may be one JSON value. below is the put that the earlier
// layers give the name, or nil.
func (m *merger) yields(at layerName, e, below *Event) bool {
	if !m.empty[at] {
		return false
	}
	return below != nil && (e.IsBlank() || typed.Plain.Read(below.Value, below.Type).Kind == typed.Map) || m.hasMap(at)
}

// hasMap reports whether an earlier layer has a key inside a name that no layer up to this one removes.
func (m *merger) hasMap(at layerName) bool {
	for i, l := range m.layers[:at.layer] {
		for key, e := range m.stored[i].All(l.prefix+at.name+".", "", 0) {
			name := key[len(l.prefix):]
			remains := !e.Spelling.IsInnerDot(strings.Count(name[len(at.name):], "."))
			for later := i + 1; remains && later <= at.layer; later++ {
				remains = !m.isCleared(later, name, e.Spelling)
			}
			if remains {
				return true
			}
		}
	}
	return false
}

// emptyAbove returns the names above these that are empty in any layer, and so depend on them.
func (m *merger) emptyAbove(names []string) (found []string) {
	if len(m.empty) == 0 {
		return nil
	}
	for _, name := range names {
		for _, parent := range parents(name) {
			for i := range m.layers {
				if m.empty[layerName{i, parent}] {
					found = append(found, parent)
				}
			}
		}
	}
	return found
}

// under returns the names that the layers before this one have under a name. One may repeat.
func (m *merger) under(layer int, name string) (names []string) {
	for i, l := range m.layers[:layer] {
		for key := range m.stored[i].All(l.prefix+name+".", "", 0) {
			names = append(names, key[len(l.prefix):])
		}
	}
	return names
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
		*renamed, block = *e, block[1:]
		renamed.Key, renamed.layers = key[len(m.layers[i].prefix):], onlyLayer(i)
		if at := (layerName{i, renamed.Key}); i > 0 && isEmpty(e) {
			m.empty[at] = true
			if m.yields(at, e, merged.Get(at.name)) {
				continue
			}
		}
		if overridden := merged.Set(renamed.Key, e.Revision, renamed); overridden != nil {
			renamed.inherit(overridden)
		}
		if !clears(e) {
			continue
		}
		m.clearing[layerName{i, renamed.Key}] = true
		for _, name := range m.under(i, renamed.Key) { // this layer's own keys under it come later
			if shown := merged.Get(name); shown != nil && m.isCleared(i, name, shown.Spelling) {
				merged.Delete(name)
			}
		}
	}
}

// apply records the change of a stored key, and stages the resulting changes of names in w. It
// reports whether there are any.
func (m *merger) apply(e *Event, w *MirrorWriter) (changed bool) {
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
	at := layerName{i, e.Key[len(m.layers[i].prefix):]}
	names := []string{at.name}
	if now := clears(e); now != m.clearing[at] {
		names = append(names, m.under(i, at.name)...)
		if now {
			m.clearing[at] = true
		} else {
			delete(m.clearing, at)
		}
	}
	if i > 0 && isEmpty(e) {
		m.empty[at] = true
	} else {
		delete(m.empty, at)
	}
	names = append(names, m.emptyAbove(names)...)
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		shown, next := w.entries.Get(name), m.resolve(name)
		switch {
		case shown == nil && next == nil:
			continue
		case next == nil && e.Op == Put:
			next = &Event{Op: Delete, Key: name, Revision: e.Revision, Time: e.Time}
		case next == nil:
			next = new(*e)
			next.Key, next.layers = name, onlyLayer(i)
		case shown != nil && shown.layers == next.layers && shown.Form == next.Form && at != (layerName{next.layers.top(), name}):
			continue
		}
		w.stage(next)
		changed = true
	}
	return changed
}

// resolve returns the put that the layers give a name, or nil.
func (m *merger) resolve(name string) *Event {
	var top *Event
	for i := range m.layers {
		if top != nil && m.isCleared(i, name, top.Spelling) {
			top = nil
		}
		e := m.stored[i].Get(m.layers[i].prefix + name)
		if e == nil || m.yields(layerName{i, name}, e, top) {
			continue
		}
		next := new(*e)
		next.Key, next.layers = name, onlyLayer(i)
		if top != nil {
			next.inherit(top)
		}
		top = next
	}
	return top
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
			return s.layers[e.layers.top()].prefix + key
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
