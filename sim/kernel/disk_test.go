package kernel

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// testDisk calls a disk as the edited standard library does.
type testDisk struct{ *Disk }

func newTestDisk(t *testing.T) testDisk {
	d := testDisk{newDisk(filepath.Join(t.TempDir(), "disk"))}
	t.Cleanup(d.Erase)
	return d
}

func (d testDisk) with(name string, flags int, use func(*os.File) error) error {
	f, err := os.OpenFile(filepath.Join(d.dir, name), flags, 0o600)
	try(err)
	defer f.Close()
	return use(f)
}

func (d testDisk) write(name string, at int64, text string) error {
	return d.with(name, os.O_WRONLY|os.O_CREATE, func(f *os.File) error {
		n, err := d.change(int(f.Fd()), at, int64(len(text)))
		if err == nil {
			_, err = f.WriteAt([]byte(text[:n]), at)
		}
		return err
	})
}

func (d testDisk) sync(name string) error {
	return d.with(name, os.O_RDONLY, func(f *os.File) error { return d.synced(int(f.Fd())) })
}

// store creates a file that no power cut may change.
func (d testDisk) store(name, text string) {
	try(errors.Join(d.write(name, 0, text), d.sync(name), d.sync(".")))
}

func (d testDisk) read() string {
	text, err := os.ReadFile(filepath.Join(d.dir, "f"))
	if err != nil {
		return "missing"
	}
	return string(text)
}

func TestPowerCutLosesOnlyWhatWasNotSynced(t *testing.T) {
	for name, c := range map[string]struct {
		change func(testDisk) // of the file f, which contains "old"
		want   []string       // all that f can contain after a cut, in order
	}{
		"a write":        {func(d testDisk) { try(d.write("f", 0, "new")) }, []string{"new", "old"}},
		"a synced write": {func(d testDisk) { try(errors.Join(d.write("f", 0, "new"), d.sync("f"))) }, []string{"new"}},
		"an append":      {func(d testDisk) { try(d.write("f", 3, "er")) }, []string{"old", "old\x00\x00", "older"}},
		"a write, and then the periodic writeback": {func(d testDisk) {
			try(d.write("f", 0, "new"))
			d.writeBack()
		}, []string{"new"}},
		"a delete": {func(d testDisk) { try(os.Remove(d.dir + "/f")) }, []string{"missing", "old"}},
		"a rename without the directory's sync": {func(d testDisk) {
			try(errors.Join(d.write("g", 0, "new"), d.sync("g"), os.Rename(d.dir+"/g", d.dir+"/f")))
		}, []string{"new", "old"}},
		"a rename without the file's sync": {func(d testDisk) {
			try(errors.Join(d.write("g", 0, "new"), os.Rename(d.dir+"/g", d.dir+"/f"), d.sync(".")))
		}, []string{"", "\x00\x00\x00", "new"}},
		"a rename with both": {func(d testDisk) {
			try(errors.Join(d.write("g", 0, "new"), d.sync("g"), os.Rename(d.dir+"/g", d.dir+"/f"), d.sync(".")))
		}, []string{"new"}},
		"a sync that succeeds after a failed one": {func(d testDisk) {
			try(d.write("f", 0, "new"))
			d.WriteErrors = 1
			if err := d.sync("f"); err != syscall.EIO {
				t.Errorf("the sync returned %v; want EIO", err)
			}
			d.WriteErrors = 0
			try(d.sync("f"))
		}, []string{"new", "old"}},
	} {
		d, found := newTestDisk(t), make(map[string]bool)
		for range 200 { // the rarest outcome has a chance of one in nine
			d.Erase()
			d.store("f", "old")
			c.change(d)
			d.Cut()
			found[d.read()] = true
		}
		if got := slices.Sorted(maps.Keys(found)); !slices.Equal(got, c.want) {
			t.Errorf("after %s, a cut leaves %q; want %q", name, got, c.want)
		}
	}
}

func TestPowerCutTearsAPageIntoSectors(t *testing.T) {
	d, torn := newTestDisk(t), false
	for range 200 {
		d.store("f", strings.Repeat("o", pageSize))
		try(d.write("f", 0, strings.Repeat("n", pageSize)))
		d.Cut()
		kept := strings.Count(d.read(), "n")
		if kept%sectorSize != 0 {
			t.Fatalf("%d new bytes remain; want whole sectors", kept)
		}
		torn = torn || kept%pageSize != 0
	}
	if !torn {
		t.Error("no cut has torn the page")
	}
}

func TestFullDiskFillsOnlyAllocatedPages(t *testing.T) {
	d := newTestDisk(t)
	d.store("f", "old")
	d.Full = true
	if err := d.write("f", 0, strings.Repeat("n", 2*pageSize)); err != nil || len(d.read()) != pageSize {
		t.Errorf("a write across the last page left %d bytes, with error %v; want a short write", len(d.read()), err)
	}
	if err := d.write("f", pageSize, "more"); err != syscall.ENOSPC || d.Errors != 1 {
		t.Errorf("a write beyond it returned %v, and counted %d errors; want ENOSPC, and 1", err, d.Errors)
	}
}
