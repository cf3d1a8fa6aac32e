package keyfile

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func byKey(a, b Entry) int { return strings.Compare(a.Key, b.Key) }

// Any key and value survives a round trip through a directory.
func TestDirectoryRoundTrip(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	entries := []Entry{
		{Key: "nginx.conf", Value: []byte("a\r\n")}, {Key: "../x", Value: []byte{0, 0xff}}, {Key: "empty"}, {Key: "host", TTL: 1500 * time.Millisecond},
		{Key: strings.Repeat("é/", 300) + "a", Value: []byte("1")}, {Key: strings.Repeat("é/", 300) + "b", Value: []byte("2"), TTL: time.Hour},
	}
	if probe := t.TempDir(); os.Mkdir(probe+"/a", 0o700) == nil && os.Mkdir(probe+"/A", 0o700) == nil { // the file system is case-sensitive
		entries = append(entries, Entry{Key: "Host"})
	}
	for range 2 { // the second time replaces the files
		if err := WriteDir(dir, entries); err != nil {
			t.Fatal(err)
		}
		back, _, err := ReadDir(dir)
		slices.SortFunc(back, byKey)
		slices.SortFunc(entries, byKey)
		if err != nil || !slices.EqualFunc(back, entries, same) {
			t.Fatalf("got %q, %v, want %q", formatEntries(back), err, formatEntries(entries))
		}
	}
	value, err := os.ReadFile(filepath.Join(dir, "nginx.conf"))
	if err != nil || string(value) != "a\r\n" {
		t.Errorf("nginx.conf contains %q, %v", value, err)
	}
	if err := WriteDir(dir, entries[:1]); err == nil || !strings.Contains(err.Error(), "would remain among the exported keys") {
		t.Errorf("WriteDir over the files of other keys = %v, want an error that they would remain", err)
	}
	if back, _, err := ReadDir(dir); err != nil || len(back) != len(entries) {
		t.Errorf("after an error there are %d keys, %v", len(back), err)
	}
}

// The keys Host and host never share a file.
func TestCaseInsensitiveFileSystem(t *testing.T) {
	defer func(was func(string) (bool, error)) { ignoresCase = was }(ignoresCase)
	ignoresCase = func(string) (bool, error) { return true, nil }
	dir := t.TempDir()
	err := WriteDir(dir, []Entry{{Key: "host"}, {Key: "Host"}})
	if e := (*SameNameError)(nil); !errors.As(err, &e) || e.Keys != [2]string{"Host", "host"} {
		t.Errorf("error = %v, want a SameNameError for Host and host", err)
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		t.Errorf("the failed export left %v, %v; want no files", files, err)
	}
	if err := CheckPaths(dir, maps.All(map[string]string{"host": "host", "Host": "Host"})); err == nil {
		t.Error("CheckPaths accepted names that differ only in case")
	}
}

// Directory entries that cannot be keys are rejected, or skipped if they are hidden.
func TestReadDirSkipsOrRejectsNonKeys(t *testing.T) {
	dir := t.TempDir()
	write := func(name string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(".hidden")
	write("100%")
	if entries, skipped, err := ReadDir(dir); err != nil || formatEntries(entries) != "100%=100%" || !slices.Equal(skipped, []string{".hidden"}) {
		t.Errorf("got %q, skipped %q, %v", formatEntries(entries), skipped, err)
	}
	write("100%25")
	if _, _, err := ReadDir(dir); err == nil || !strings.Contains(err.Error(), "are the same key") {
		t.Errorf("ReadDir with two files for one key = %v, want an error that they are the same key", err)
	}
	if err := errors.Join(os.Remove(filepath.Join(dir, "100%25")), os.Symlink(".", filepath.Join(dir, "sub"))); err != nil {
		t.Fatal(err)
	}
	if _, _, err := ReadDir(dir); err == nil || !strings.Contains(err.Error(), "links to a directory that contains it") {
		t.Errorf("ReadDir with a link to itself = %v, want an error that says so", err)
	}
}

func TestTwoHiddenNamesSurviveADirectory(t *testing.T) {
	dir, entries := t.TempDir(), []Entry{{Key: ".htaccess"}, {Key: ".well-known"}}
	paths := map[string]string{
		"a/.htaccess": "a/.htaccess", ".well-known/x": ".well-known/x", "a/.well-known/b/x": "a/.well-known/b/x", "b/%2Ewell-known/x": "b/.well-known/x",
		"b/.htaccess/x": "b/%2Ehtaccess/x", "a/.htpasswd": "a/%2Ehtpasswd", ".ssh/x": "%2Essh/x",
	}
	for names := range paths {
		entries = append(entries, wholeFile(strings.Split(names, "/")...))
	}
	if err := errors.Join(WriteDir(dir, entries), WriteDir(dir, entries)); err != nil {
		t.Fatal(err)
	}
	for _, path := range append(slices.Collect(maps.Values(paths)), ".htaccess", "%2Ewell-known") {
		if _, err := os.Stat(filepath.Join(dir, path)); err != nil {
			t.Error(err)
		}
	}
	back, skipped, err := ReadDir(dir)
	slices.SortFunc(back, byKey)
	slices.SortFunc(entries, byKey)
	if err != nil || len(skipped) > 0 || !slices.EqualFunc(back, entries, same) {
		t.Errorf("got %q, skipped %q, %v; want %q", formatEntries(back), skipped, err, formatEntries(entries))
	}
	if err := WriteDir(dir, slices.DeleteFunc(entries, func(e Entry) bool { return e.Key == ".htaccess" })); err == nil {
		t.Error("an export leaves an .htaccess that import would read")
	}
}
