//go:build unix

package mirror

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

const stranger = 54321

func TestFileThatOthersMayWriteIsIgnored(t *testing.T) {
	content, err := os.ReadFile(golden)
	must(t, err)
	for mode, trusted := range map[fs.FileMode]bool{0o660: true, 0o666: false} {
		path := filepath.Join(t.TempDir(), "keys")
		must(t, os.WriteFile(path, content, 0o600))
		must(t, os.Chmod(path, mode))
		owner := os.Geteuid()
		if os.Chown(path, stranger, -1) == nil && trusted { // only root can give a file away, or keep its owner
			owner = stranger
		}
		f, s, log := open(t, path)
		f.Save(stateAt(1, "app.a"), "c")
		f.Close()
		if (s != nil) != trusted || strings.Contains(log.String(), errWorldWritable.Error()) == trusted {
			t.Errorf("mode %v: got %v and the log %q", mode, s, log)
		}
		wantRevision(t, path, 1)
		info, err := os.Stat(path)
		must(t, err)
		if got := atomicfile.OwnerOf(info).UID; got != owner {
			t.Errorf("mode %v: the new file belongs to user %d; want %d", mode, got, owner)
		}
	}
}

// strangersFile gives a file another owner, which otherwise only root can.
type strangersFile struct{ fs.FileInfo }

func (strangersFile) Sys() any { return &syscall.Stat_t{Uid: stranger} }

func TestStrangersFileInASharedDirectoryIsNotTrusted(t *testing.T) {
	dir := t.TempDir()
	path, link := filepath.Join(dir, "keys"), filepath.Join(t.TempDir(), "link")
	must(t, os.WriteFile(path, nil, 0o600))
	must(t, os.Symlink(path, link))
	info, err := os.Stat(path)
	must(t, err)
	for mode, want := range map[fs.FileMode]error{0o775: nil, 0o777 | fs.ModeSticky: errStranger} {
		must(t, os.Chmod(dir, mode))
		must(t, checkTrusted(path, info))
		for _, name := range []string{path, link} {
			if got := checkTrusted(name, strangersFile{info}); got != want {
				t.Errorf("%s, directory of mode %v: got %v; want %v", name, mode, got, want)
			}
		}
	}
}
