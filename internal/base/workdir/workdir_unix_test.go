//go:build unix

package workdir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestAnchor(t *testing.T) {
	root, err := filepath.EvalSymlinks(t.TempDir())
	if err := errors.Join(err, os.MkdirAll(root+"/releases/1", 0o700), os.Symlink("releases/1", root+"/current")); err != nil {
		t.Fatal(err)
	}
	t.Chdir(root + "/current")
	for path, want := range map[string]string{
		"":             "",
		"/dev/stdout":  "/dev/stdout",
		"./data":       root + "/releases/1/data",
		"../data":      root + "/releases/data",
		"link/../data": root + "/releases/1/link/../data",
	} {
		if got := Anchor(path); got != want {
			t.Errorf("Anchor(%q) = %q; want %q", path, got, want)
		}
	}
}
