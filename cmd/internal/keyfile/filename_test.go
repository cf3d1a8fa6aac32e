package keyfile

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Every key gets a distinct file name that any system accepts.
func TestFileNames(t *testing.T) {
	for key, want := range map[string]string{
		"nginx.conf": "nginx.conf", "Ä b": "Ä b", "100%": "100%", "a%41": "a%2541",
		"a/../b": "a%2F..%2Fb", "..": "%2E%2E", ".ssh": "%2Essh", " a ": "%20a%20", "a\x00\n": "a%00%0A", "\xff": "%FF",
		"nul": "%6Eul", "Com1.txt": "%43om1.txt", "control": "control", `a\b`: "a%5Cb", "a:b": "a%3Ab",
	} {
		if name := FileName(key); name != want {
			t.Errorf("FileName(%q) = %q, want %q", key, name, want)
		}
	}
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		key := rapid.OneOf(anyText(), rapid.String()).Filter(func(s string) bool { return s != "" }).Draw(t, "key")
		name := FileName(key)
		path := filepath.Join(dir, name)
		if filepath.Dir(path) != dir || os.WriteFile(path, nil, 0o600) != nil || os.Remove(path) != nil {
			t.Fatalf("%q has the file name %q, which cannot be used", key, name)
		}
		if back, err := KeyOfFile(name); len(name) < 150 && (err != nil || back != key) {
			t.Fatalf("%q has the file name %q, which is read as %q, %v", key, name, back, err)
		}
	})
	long := strings.Repeat("é", 400)
	if a, b := FileName(long+"a"), FileName(long+"b"); a == b || len(a) > maxFileNameBytes {
		t.Errorf("two long keys have the file names %q and %q, want distinct names within the length limit", a, b)
	}
}

func TestShort(t *testing.T) {
	for _, c := range []struct{ pattern, key, want string }{
		{"app.>", "app.db.host", "db.host"},
		{"app.*.host", "app.db.host", "db.host"},
		{">", "app.db", "app.db"},
		{"app.db.host", "app.db.host", "host"},
		{"app", "app", "app"},
		{"a.>", "a..b", ".b"},
		{"a%20b.>", "a b.c d", "c d"},
	} {
		if got := Short(c.pattern, c.key); got != c.want {
			t.Errorf("Short(%q, %q) = %q, want %q", c.pattern, c.key, got, c.want)
		}
	}
}

func TestEnvName(t *testing.T) {
	for key, want := range map[string]string{"db.host": "DB_HOST", "1st": "_1ST", "a-é b": "A___B", "_x": "_X", "é": "", "": ""} {
		if name, err := (Codec{}).flatName(Entry{Key: key}); name != want || (err == nil) != (want != "") {
			t.Errorf("EnvName(%q) = %q, %v, want %q", key, name, err, want)
		}
	}
}

func TestWildcardKeepsItsName(t *testing.T) {
	want := "*.example.com/*.example.com.pem"
	names := strings.Split(want, "/")
	if runtime.GOOS == "windows" {
		want = strings.ReplaceAll(want, "*", "%2A")
	}
	if e := wholeFile(names...); FilePath(e.Key, e.Form) != want {
		t.Errorf("the path is %s; want %s", FilePath(e.Key, e.Form), want)
	}
}

func wholeFile(names ...string) Entry {
	spelling, _ := SpellingOf(names)
	return Entry{Key: strings.Join(names, "."), Form: form.Fields{Type: form.String, Spelling: spelling, Place: form.WholeFile}.Form()}
}

func TestFileBelongsToAPatternOnlyWithItsWholeName(t *testing.T) {
	for _, c := range []struct {
		pattern, path string
		isNeighbors   bool
	}{
		{"shop.web.>", "shop/web.py", true},
		{"shop.web.*", "shop/web.py", true},
		{"shop.web.>", "shop/web.yaml.example", true},
		{"shop.web.yaml.>", "shop/web.yaml.example", true},
		{"web.>", "web.py", true},
		{"shop.web.py", "shop/web.py", false},
		{"shop.>", "shop/web.py", false},
		{"shop.*.py", "shop/web.py", false},
		{"shop.web.>", "shop/web/py", false},
		{"shop.web.>", "shop/web/.htaccess", false},
		{"shop.conf.>", "shop/conf.d/a.conf", false},
	} {
		e := wholeFile(strings.Split(c.path, "/")...)
		if got := IsNeighborsFile(c.pattern, e.Key, e.Form); got != c.isNeighbors {
			t.Errorf("IsNeighborsFile(%s, %s) = %v", c.pattern, c.path, got)
		}
		if e.SetPlace(1); IsNeighborsFile(c.pattern, e.Key, e.Form) {
			t.Errorf("%s omits %s, although it is an entry of a parsed file", c.pattern, e.Key)
		}
	}
}
