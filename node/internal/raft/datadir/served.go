package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// served returns the path of the file that lists where the node has served, with one place per
// line. A place is a NATS server together with the subject roots. It is a file of its own, so that
// release 0.19 neither reads nor rewrites it.
func (d *Dir) served() string { return filepath.Join(d.Path, "served") }

func (d *Dir) readServed() (places []string, err error) {
	text, err := os.ReadFile(d.served())
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' }), err
}

// HasServed reports whether the node has served in any of these places. A directory without the
// record is from release 0.19 or earlier, and may have. d may be nil.
func (d *Dir) HasServed(places []string) bool {
	if d == nil {
		return false
	}
	recorded, err := d.readServed()
	return errors.Is(err, fs.ErrNotExist) || slices.ContainsFunc(places, func(p string) bool { return slices.Contains(recorded, p) })
}

// RecordServed adds places to the record. Without any, it only creates the record. d may be nil.
func (d *Dir) RecordServed(places []string) error {
	if d == nil {
		return nil
	}
	recorded, err := d.readServed()
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(recorded, places))))
	if err == nil && slices.Equal(all, recorded) {
		return nil
	}
	return replaceFile(d.served(), []byte(strings.Join(all, "\n")+"\n"), true)
}
