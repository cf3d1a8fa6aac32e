package filesync

import (
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/atomicfile"
	"github.com/watchcast/watchcast/internal/lastgood"
)

// verifyPerChange is the number of files that each change inspects for drift, so that in a small
// directory the check and the command never see any.
const verifyPerChange = 200

// keyFile is a key and its file.
type keyFile struct {
	event    *fanout.Event
	name     string
	verified stamp // with which the file last held the value of event
	drifted  bool
}

// dirIndex remembers the state that a directory was last synced to, so that a change touches only
// its own files. What still grows with the directory is a pointer comparison per key, and writing
// the list when a key is added or deleted.
type dirIndex struct {
	files  []keyFile         // in key order
	byFold map[string]string // a key for each file name in lower case
	list   fs.FileInfo       // the list as this process left it
	cursor int               // position of the file that was inspected last

	spare  []keyFile // buffers that are reused, to keep the garbage collector idle
	buffer []byte
}

// delta is what may differ between a directory and a new state.
type delta struct {
	added    []keyFile
	existing []keyFile       // changed or drifted
	gone     []string        // names of the files of deleted keys
	folded   map[string]bool // keys whose file names differ only in case
}

// current reports whether the list is as this process left it. If not, someone else has changed the
// directory.
func (x *dirIndex) current(list fs.FileInfo) bool {
	return x != nil && list != nil && os.SameFile(x.list, list) && x.list.ModTime().Equal(list.ModTime()) && x.list.Size() == list.Size()
}

// inspect looks for drift in the next n files, marks the affected ones for advance, and returns
// their names. If it finds one to repair, it continues with all others, so that the command runs
// once for a mistake that has hit many.
func (x *dirIndex) inspect(in *inspector, owner *atomicfile.Owner, n int) (drifted []string) {
	for i := 0; i < min(n, len(x.files)); i++ {
		x.cursor = (x.cursor + 1) % len(x.files)
		f := &x.files[x.cursor]
		if !in.intact(atomicfile.File{Name: f.name, Data: f.event.Value, Owner: owner}, &f.verified) {
			f.drifted, drifted = true, append(drifted, f.name)
			if !in.repairs.ignores(filepath.Join(in.path, f.name)) {
				n = len(x.files)
			}
		}
	}
	return drifted
}

// advance moves the index to s and returns the difference. An unchanged key has the same event in
// both states.
func (x *dirIndex) advance(scope lastgood.Scope, s *fanout.State) (d delta) {
	old, next := x.files, x.spare[:0]
	remove := func(f keyFile) {
		d.gone = append(d.gone, f.name)
		delete(x.byFold, strings.ToLower(f.name))
	}
	for e := range s.All() {
		for ; len(old) > 0 && old[0].event != e && old[0].event.Key < e.Key; old = old[1:] {
			remove(old[0])
		}
		f := keyFile{event: e}
		if len(old) > 0 && (old[0].event == e || old[0].event.Key == e.Key) {
			f.name = old[0].name
			if old[0].event != e || old[0].drifted {
				d.existing = append(d.existing, f)
			} else {
				f.verified = old[0].verified
			}
			old = old[1:]
		} else {
			f.name = keyfile.FileName(follow.Short(scope, e.Key))
			d.added = append(d.added, f)
		}
		next = append(next, f)
	}
	for _, f := range old {
		remove(f)
	}
	clear(x.files) // releases replaced values
	x.files, x.spare = next, x.files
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

// encodeList returns the [fileList] with the files of all keys, and extra. The result is valid
// until the next call. It avoids encoding/json for the names of keys, which need no escaping,
// because that would dominate the cost of a change.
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
