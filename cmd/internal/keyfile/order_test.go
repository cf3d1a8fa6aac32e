package keyfile

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
)

func TestOrderComesBack(t *testing.T) {
	for _, c := range []struct {
		format    Format
		text      string
		wantOther string // if it differs from text
	}{
		{TOML, "z = 1\np.y = 1\np.x = [{b = 1, a = {}}]\na = 2\n\n[[t]]\nz = 1\na = 2\n\n[s]\n[s.'a b']\nk = 'v'\n", ""},
		{Properties, "b.z=1\na=2\nb.a=3\n", ""},
		{YAML, "c: &c {z: 1, m: 2}\nr:\n  top: 0\n  <<: *c\n  any: 3\n  z: 4\n", "c:\n  z: 1\n  m: 2\nr:\n  top: 0\n  z: 4\n  m: 2\n  any: 3\n"},
	} {
		codec := Codec{Format: c.format}
		file, err := codec.Decode([]byte(c.text))
		if err != nil {
			t.Fatal(err)
		}
		for i := range file.Entries {
			file.Entries[i].SetPlace(form.Place(i + 1))
		}
		slices.SortFunc(file.Entries, byKey)
		want := cmp.Or(c.wantOther, c.text)
		if data, err := codec.Encode(file.Entries); err != nil || string(data) != want {
			t.Errorf("got\n%s%v\nwant\n%s", data, err, want)
		}
	}
}

func TestDotPutsNoNameInsideAnother(t *testing.T) {
	for neighbors, want := range map[string]string{
		"conf.d/ a.b":                       "a.b conf.d",
		"config config.prod config.prod.eu": "config config-prod config-prod-eu",
		"app.v1 app.v1.prod":                "app.v1 app.v1-prod",
		"nginx/ nginx.a.b/ nginx.prod":      "nginx nginx%2Ea%2Eb nginx-prod",
		"conf conf.d/":                      "conf conf%2Ed",
		"a a.b a.b/ a-b.c":                  "a a-b a-b-c",
	} {
		var files, folders []string
		for name := range strings.FieldsSeq(neighbors) {
			if folder, ok := strings.CutSuffix(name, "/"); ok {
				folders = append(folders, folder)
			} else {
				files = append(files, name)
			}
		}
		if got := strings.Join(slices.Sorted(maps.Values(KeyNames(files, folders))), " "); got != want {
			t.Errorf("%s have the names %s in keys, want %s", neighbors, got, want)
		}
	}
}
