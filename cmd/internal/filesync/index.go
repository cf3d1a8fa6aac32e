package filesync

import (
	"encoding/json"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/client/mirror"
)

var hooks = fanout.Internal(private.Key{})

// Up to smallDirectory files, each change looks at all of them for drift, so that the check and the
// command rarely see any. A larger directory relies on the poll, and on a sample, which reveals a
// mistake that has hit many files.
const smallDirectory, driftSample = 200, 16

// keyFile is a key and its file.
type keyFile struct {
	event    *fanout.Event
	name     string // see [keyfile.FilePath]
	written  stamp  // after the last write, when it may still change unnoticed; see timestampStep
	verified stamp  // with which the file last held the value of event
}

// dirIndex remembers the state that a directory was last synced to, so that a change touches only
// its own files. Only adding or deleting a key takes longer in a larger directory, because that
// rewrites the list.
type dirIndex struct {
	state   *fanout.State   // nil before the first advance
	files   []keyFile       // in key order
	due     map[string]bool // keys whose files have drifted since the last advance
	byFold  map[string]int  // how many files have each name in lower case
	folders map[string]bool // those that hold the files
	created []string        // the folders that sync has created, sorted; it removes no others
	list    fs.FileInfo     // the list as this process left it
	cursor  int             // position of the file that was inspected last
	skipped int             // number of files that the last poll has left out
	buffer  []byte          // is reused, to keep the garbage collector idle
}

func newDirIndex(keys int) *dirIndex {
	return &dirIndex{due: make(map[string]bool), byFold: make(map[string]int, keys)}
}

// delta is what may differ between a directory and a new state.
type delta struct {
	added    []keyFile
	existing []keyFile // changed or drifted
	gone     []string  // names of the files of deleted keys
	collides bool      // an added name may be that of another file or folder
}

// current reports whether the list is as this process left it. If not, someone else has changed the
// directory.
func (x *dirIndex) current(list fs.FileInfo) bool {
	return x != nil && list != nil && os.SameFile(x.list, list) && x.list.ModTime().Equal(list.ModTime()) && x.list.Size() == list.Size()
}

// inspect looks for drift in the next files, for as long as more returns true. It marks the affected
// ones for advance, and returns their names. If it finds one to repair, it continues with all others,
// so that the command runs once for a mistake that has hit many.
func (x *dirIndex) inspect(in *inspector, owner *atomicfile.Owner, more func() bool) (drifted []string) {
	for i, all := 0, false; i < len(x.files) && (all || more()); i++ {
		x.cursor = (x.cursor + 1) % len(x.files)
		f := &x.files[x.cursor]
		if !in.intact(atomicfile.File{Name: f.name, Data: f.event.Value, Owner: owner}, &f.verified) {
			x.due[f.event.Key], drifted = true, append(drifted, f.name)
			all = all || !in.repairs.ignores(filepath.Join(in.path, f.name))
		}
	}
	return drifted
}

// sample inspects all files if one has been touched since it was written or verified. In a large
// directory, it looks at only a few. An edit that has kept a file's stamp is left to the poll.
func (x *dirIndex) sample(in *inspector, owner *atomicfile.Owner) {
	step, touched := 1, false
	if len(x.files) > smallDirectory {
		step = len(x.files) / driftSample
	}
	for i := 0; i < len(x.files) && !touched; i += step {
		f := &x.files[i]
		path := filepath.Join(in.path, f.name)
		now := stampOf(path)
		touched = (now == stamp{} || now != f.written && now != f.verified) && (step == 1 || !in.repairs.ignores(path))
	}
	x.inspect(in, owner, func() bool { return touched })
}

// noteWritten records the stamps of the files in d, unless they may have been left unrepaired.
func (x *dirIndex) noteWritten(dir string, d delta, repairs *repairer) {
	for _, f := range slices.Concat(d.added, d.existing) {
		if path := filepath.Join(dir, f.name); !repairs.ignores(path) {
			x.files[x.position(f.event.Key)].written = stampOf(path)
		}
	}
}

// poll inspects the files that have fallen due in the elapsed time. It stops early for a pending
// change, unless it is more than an interval behind, so that changes cannot hide drift.
func (x *dirIndex) poll(in *inspector, owner *atomicfile.Owner, elapsed time.Duration, changePending func() bool) (drifted []string) {
	share := max(driftFiles, len(x.files)/driftPolls+1)
	owed := x.skipped + int(math.Ceil(float64(share)*min(1, elapsed.Seconds()/driftInterval.Seconds())))
	x.skipped = 0
	return x.inspect(in, owner, func() bool {
		if 0 < owed && owed <= share && changePending() {
			x.skipped = owed
			return false
		}
		owed--
		return owed >= 0
	})
}

// advance moves the index to s and returns the difference.
func (x *dirIndex) advance(scope mirror.Scope, s *fanout.State) (d delta) {
	var added []keyFile
	vacated := make(map[string]bool)
	for old, e := range hooks.Diff(x.state, s) {
		name := ""
		if e != nil {
			name = fileOf(scope, e)
		}
		if old != nil {
			f := &x.files[x.position(old.Key)]
			if f.name == name {
				f.event, x.due[e.Key] = e, true
				continue
			}
			vacated[f.name] = true
			fold := strings.ToLower(f.name)
			x.byFold[fold]--
			if x.byFold[fold] == 0 {
				delete(x.byFold, fold)
			}
			delete(x.due, old.Key)
			f.name = ""
		}
		if e != nil {
			added = append(added, keyFile{event: e, name: name})
		}
	}
	if len(vacated) > 0 {
		x.files = slices.DeleteFunc(x.files, func(f keyFile) bool { return f.name == "" })
	}
	x.insert(added)
	for _, f := range added {
		fold := strings.ToLower(f.name)
		x.byFold[fold]++
		d.collides = d.collides || x.byFold[fold] > 1
		if vacated[f.name] { // the file passes from one key to another
			delete(vacated, f.name)
			x.due[f.event.Key] = true
		} else {
			d.added = append(d.added, f)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(x.due)) {
		f := &x.files[x.position(key)]
		f.verified = stamp{}
		d.existing = append(d.existing, *f)
	}
	x.state, x.due, d.gone = s, make(map[string]bool), slices.Sorted(maps.Keys(vacated))
	if len(d.added)+len(d.gone) > 0 {
		x.folders = make(map[string]bool)
		for _, f := range x.files {
			for folder := range keyfile.Folders(f.name) {
				x.folders[folder] = true
			}
		}
		for folder := range x.folders {
			d.collides = d.collides || x.byFold[strings.ToLower(folder)] > 0
		}
	}
	return d
}

// fileOf returns the name of a key's file.
func fileOf(scope mirror.Scope, e *fanout.Event) string {
	return keyfile.FilePath(follow.Short(scope, e.Key), e.Form)
}

// paths yields the key and the name of each file.
func (x *dirIndex) paths(yield func(key, name string) bool) {
	for _, f := range x.files {
		if !yield(x.state.StoredKey(f.event.Key), f.name) {
			return
		}
	}
}

// position returns the index of a key in files.
func (x *dirIndex) position(key string) int {
	i, _ := slices.BinarySearchFunc(x.files, key, func(f keyFile, key string) int { return strings.Compare(f.event.Key, key) })
	return i
}

// insert merges added, which is in key order, into files.
func (x *dirIndex) insert(added []keyFile) {
	old := len(x.files)
	x.files = append(x.files, added...)
	for n := len(added); n > 0; {
		if old > 0 && x.files[old-1].event.Key > added[n-1].event.Key {
			old--
			x.files[old+n] = x.files[old]
		} else {
			n--
			x.files[old+n] = added[n]
		}
	}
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
	data = append(data, "\n ]"...)
	if len(x.created) > 0 {
		quoted, _ = json.Marshal(x.created)
		data = append(append(data, ",\n \"folders\": "...), quoted...)
	}
	x.buffer = append(data, "\n}\n"...)
	return x.buffer
}
