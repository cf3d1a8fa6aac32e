package filesync

import (
	"encoding/json"
	"io/fs"
	"os"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
)

// verifyPerChange is the number of unchanged files that each change compares with their keys, to revert local edits. A
// larger directory is covered over several changes.
const verifyPerChange = 200

// keyFile is a key and the name of its file.
type keyFile struct {
	event *fanout.Event
	name  string
}

// dirIndex remembers the state that a directory was last synced to, so that a change touches only its own files. What
// still grows with the directory is a pointer comparison per key, and writing the list when a key is added or deleted.
type dirIndex struct {
	files  []keyFile         // in key order
	byFold map[string]string // a key for each file name in lower case
	list   fs.FileInfo       // the list as this process left it
	cursor int               // position of the next file to verify

	spare  []keyFile // buffers that are reused, to keep the garbage collector idle
	buffer []byte
}

// delta is what may differ between a directory and a new state.
type delta struct {
	added    []keyFile
	existing []keyFile       // changed, or due for verification
	gone     []string        // names of the files of deleted keys
	folded   map[string]bool // keys whose file names differ only in case
}

// current reports whether the list is as this process left it. If not, someone else has changed the directory.
func (x *dirIndex) current(list fs.FileInfo) bool {
	return x != nil && list != nil && os.SameFile(x.list, list) && x.list.ModTime().Equal(list.ModTime()) && x.list.Size() == list.Size()
}

// advance moves the index to s and returns the difference. An unchanged key has the same event in both states.
func (x *dirIndex) advance(pattern string, s *fanout.State) (d delta) {
	old, next := x.files, x.spare[:0]
	remove := func(f keyFile) {
		d.gone = append(d.gone, f.name)
		delete(x.byFold, strings.ToLower(f.name))
	}
	if x.cursor >= s.Len() {
		x.cursor = 0
	}
	for e := range s.All() {
		for ; len(old) > 0 && old[0].event != e && old[0].event.Key < e.Key; old = old[1:] {
			remove(old[0])
		}
		f := keyFile{event: e}
		if len(old) > 0 && (old[0].event == e || old[0].event.Key == e.Key) {
			if f.name = old[0].name; old[0].event != e || x.cursor <= len(next) && len(next) < x.cursor+verifyPerChange {
				d.existing = append(d.existing, f)
			}
			old = old[1:]
		} else {
			f.name = keyfile.FileName(keyfile.Short(pattern, e.Key))
			d.added = append(d.added, f)
		}
		next = append(next, f)
	}
	for _, f := range old {
		remove(f)
	}
	clear(x.files) // releases replaced values
	x.files, x.spare = next, x.files
	if x.cursor += verifyPerChange; len(next) == len(d.added) { // all files are compared anyway
		x.cursor = 0
	}
	d.folded = make(map[string]bool)
	for _, f := range d.added {
		fold := strings.ToLower(f.name)
		if other, taken := x.byFold[fold]; taken {
			d.folded[other], d.folded[f.event.Key] = true, true
		}
		x.byFold[fold] = f.event.Key
	}
	return d
}

// encodeList returns the [fileList] with the files of all keys, and extra. The result is valid until the next call. It
// avoids encoding/json for the names of keys, which need no escaping, because that would dominate the cost of a change.
func (x *dirIndex) encodeList(pattern string, extra []string) []byte {
	quoted, _ := json.Marshal(pattern) // cannot fail for a string
	data := append(append(append(x.buffer[:0], "{\n \"pattern\": "...), quoted...), ",\n \"files\": ["...)
	separator := "\n  "
	for _, f := range x.files {
		data = append(append(append(append(data, separator...), '"'), f.name...), '"')
		separator = ",\n  "
	}
	for _, name := range extra {
		quoted, _ = json.Marshal(name)
		data = append(append(data, separator...), quoted...)
		separator = ",\n  "
	}
	x.buffer = append(data, "\n ]\n}\n"...)
	return x.buffer
}
