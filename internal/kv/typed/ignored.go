package typed

import (
	"reflect"
	"strings"
)

// foreignTags are the struct tags of other configuration libraries, which decoding ignores.
var foreignTags = []string{"mapstructure", "yaml", "toml", "koanf"}

// Checked is a target for [Section.Decode] that decodes into Target, and calls Ignored for each member
// of a struct that sets no field. tag is the foreign tag that the member matches, or zero. It is a
// target instead of a parameter so that it can pass through fanout.State.Decode.
type Checked struct {
	Target  any
	Ignored func(member *Section, tag ForeignTag)
}

// ForeignTag is the name that a field has in another library.
type ForeignTag struct {
	Struct               reflect.Type
	Field, Library, Name string
}

// ignore reports that s sets no field. tags are those that it may match instead.
func (s *Section) ignore(tags map[string]ForeignTag) {
	if s.ignored != nil {
		s.ignored(s, tags[foldName(s.name)])
	}
}

// foreignTagsOf returns the foreign tags of a struct by their folded names. If several share a
// name, the first wins.
var foreignTagsOf = perType(func(t reflect.Type) map[string]ForeignTag {
	tags := make(map[string]ForeignTag)
	for _, f := range reflect.VisibleFields(t) {
		if f.Tag.Get("json") == "-" || !f.IsExported() && !f.Anonymous {
			continue
		}
		for _, library := range foreignTags {
			name, _, _ := strings.Cut(f.Tag.Get(library), ",")
			if _, taken := tags[foldName(name)]; !taken && name != "" && name != "-" {
				tags[foldName(name)] = ForeignTag{t, f.Name, library, name}
			}
		}
	}
	return tags
})

func foldName(name string) string { return strings.ToLower(nameSeparators.Replace(name)) }
