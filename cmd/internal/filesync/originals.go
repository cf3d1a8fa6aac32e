package filesync

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// originals saves a single file that may be hand-written before sync first replaces it. At the
// start, only its lines can tell. After a move, it is any file that this process does not
// recognize. A wrong guess costs one hidden copy.
type originals struct {
	written map[string][sha256.Size]byte // the last output at each earlier path that still exists; nil until a move
	latest  [sha256.Size]byte            // a deploy may have copied it to the new release
}

// leave records a move away from path. content is nil if nothing was written there.
func (o *originals) leave(path string, content *atomicfile.File) {
	if o.written == nil {
		o.written = make(map[string][sha256.Size]byte)
	}
	if content != nil {
		o.latest = sha256.Sum256(content.Data)
		o.written[path] = o.latest
	}
	maps.DeleteFunc(o.written, func(path string, _ [sha256.Size]byte) bool { return stampOf(path) == stamp{} })
}

// save copies the file that next will replace, and returns the name of the copy, or "" if it needs
// none.
func (o *originals) save(dir *atomicfile.Dir, next atomicfile.File) (string, error) {
	old, err := dir.ReadFile(next.Name)
	saved, sum := atomicfile.File{Name: sideName(savedCopy, next.Name), Data: old, Mode: 0o600}, sha256.Sum256(old)
	switch {
	case o.written == nil && (err != nil || dir.Exists(saved.Name) || !hasOtherLines(old, next.Data)):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("cannot save a copy of %s: %w; make it readable, or move it away", dir.Path(next.Name), cause(err))
	case sum == o.written[dir.Path(next.Name)], sum == o.latest, bytes.Equal(old, next.Data):
		return "", nil
	}
	for n := 2; dir.Exists(saved.Name); n++ {
		if dir.Contains(saved) { // as when a rejected update is retried
			return saved.Name, nil
		}
		saved.Name = sideName(fmt.Sprintf("%s.%d", savedCopy, n), next.Name)
	}
	return saved.Name, dir.ReplaceNested(saved)
}

// hasOtherLines reports whether old contains lines that text lacks, which somebody may have written
// by hand. Lines that differ only after = or : usually belong to a key whose value has changed.
func hasOtherLines(old, text []byte) bool {
	name := func(line []byte) string {
		if end := bytes.IndexAny(line, "=:"); end >= 0 {
			line = line[:end]
		}
		return string(bytes.Trim(line, " \t\r\n,"))
	}
	known := map[string]bool{"": true}
	for line := range bytes.Lines(text) {
		known[name(line)] = true
	}
	for line := range bytes.Lines(old) {
		if !known[name(line)] {
			return true
		}
	}
	return false
}
