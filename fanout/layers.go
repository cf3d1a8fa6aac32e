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
	layers []layer
	stored []keytree.Tree[*Event] // for each layer, including the keys that are overridden
	newest uint64                 // the highest revision of any change

	// No change needs to look at the keys above it until a layer after the first has had a key for
	// which [clears] or [isEmpty] is true.
	mayClear, mayYield bool
}

type layerName struct {
	layer int
	name  string
}

func newMerger(layers []layer) *merger {
	return &merger{layers: layers, stored: make([]keytree.Tree[*Event], len(layers))}
}

// merger returns a merger that shares the stored keys of a state of layers.
func (s *State) merger() *merger {
	return &merger{layers: s.layers, stored: s.stored.parts, mayClear: true, mayYield: true}
}

// locate returns the layer and the name of a stored key.
func (m *merger) locate(key string) layerName {
	i := 0
	for !m.layers[i].has(key) {
		i++
	}
	return layerName{i, key[len(m.layers[i].prefix):]}
}

// get returns the stored put of a name in a layer, or nil.
func (m *merger) get(layer int, name string) *Event {
	return m.stored[layer].Get(m.layers[layer].prefix + name)
}

// note updates mayClear and mayYield for the change of a stored key.
func (m *merger) note(layer int, e *Event) {
	if layer > 0 {
		m.mayClear, m.mayYield = m.mayClear || clears(e), m.mayYield || isEmpty(e)
	}
}

// clears reports whether a stored key removes the keys that earlier layers have under it. Without
// a type of its own, null is only a placeholder, as it was before there were types.
func clears(e *Event) bool { return e != nil && e.Op == Put && e.IsNull(e.Value) && !e.IsBlank() }

// isEmpty reports whether a stored key is a blank, or {} with a type of its own.
func isEmpty(e *Event) bool {
	return e != nil && e.Op == Put && e.Type == form.JSON && !clears(e) && typed.Plain.Read(e.Value, e.Type).IsPlaceholder()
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
	if !m.mayClear {
		return false
	}
	for dot, parent := range parents(name) {
		if clears(m.get(layer, parent)) && !spelling.IsInnerDot(dot) {
			return true
		}
	}
	return false
}

// yields reports whether the stored key e changes nothing: it is a blank over an earlier value, or
// is empty and over an earlier map, which may be one JSON value. below is the put that the earlier
// layers give the name, or nil.
func (m *merger) yields(at layerName, e, below *Event) bool {
	if at.layer == 0 || !isEmpty(e) {
		return false
	}
	return below != nil && (e.IsBlank() || mayBeMap(below)) || m.hasMap(at)
}

// mayBeMap reports whether a value is a JSON map, or is sealed and may open to one. A reader that
// opens it then calls [internal.Override].
func mayBeMap(e *Event) bool {
	return typed.IsSealed(e.Value) && e.Type != form.String || typed.Plain.Read(e.Value, e.Type).Kind == typed.Map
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

// emptyAbove returns the names above these that are empty in a later layer, and so depend on them.
func (m *merger) emptyAbove(names []string) (found []string) {
	if !m.mayYield {
		return nil
	}
	for _, name := range names {
		for _, parent := range parents(name) {
			for i := 1; i < len(m.layers); i++ {
				if isEmpty(m.get(i, parent)) {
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
		m.note(i, e)
		if isEmpty(e) && m.yields(layerName{i, renamed.Key}, e, merged.Get(renamed.Key)) {
			continue
		}
		if overridden := merged.Set(renamed.Key, e.Revision, renamed); overridden != nil {
			renamed.inherit(overridden)
		}
		if !clears(e) {
			continue
		}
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
	at := m.locate(e.Key)
	m.newest = max(m.newest, e.Revision)
	m.note(at.layer, e)
	var old *Event
	if e.Op == Put {
		old = m.stored[at.layer].Set(e.Key, e.Revision, e)
	} else {
		old = m.stored[at.layer].Delete(e.Key)
	}
	names := []string{at.name}
	if clears(e) != clears(old) {
		names = append(names, m.under(at.layer, at.name)...)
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
			next.Key, next.layers = name, onlyLayer(at.layer)
		case typed.IsSealed(next.Value) && (name != at.name || at.layer > next.layers.top()):
			// Only the reader that opens the value can tell whether it has changed; see mayBeMap.
		case shown != nil && shown.layers == next.layers && shown.Form == next.Form && at != (layerName{next.layers.top(), name}):
			continue
		}
		w.stage(next)
		changed = true
	}
	return changed
}

// resolve returns the put that the layers give a name, or nil.
func (m *merger) resolve(name string) *Event { return m.resolveOver(nil, layerName{0, name}) }

// resolveOver is like resolve, but starts at a layer, and top is what the earlier ones give the name.
func (m *merger) resolveOver(top *Event, from layerName) *Event {
	for i, name := from.layer, from.name; i < len(m.layers); i++ {
		if top != nil && m.isCleared(i, name, top.Spelling) {
			top = nil
		}
		e := m.get(i, name)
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
