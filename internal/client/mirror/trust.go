package mirror

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// worldWritable is the mode bit that lets every user write. The group's bit is harmless, because a
// group is chosen on purpose, and Kubernetes' fsGroup sets it on every file of a volume.
const worldWritable = 0o002

var (
	errWorldWritable = errors.New("every user may write it")
	errStranger      = errors.New("it belongs to another user, in a directory that every user may write")
)

// checkTrusted returns an error if any user could have chosen the content or the owner of the file
// at path. info describes that file, after any links.
func checkTrusted(path string, info fs.FileInfo) error {
	if atomicfile.OwnerOf(info) == nil { // on Windows, where the mode does not show who may write
		return nil
	}
	if info.Mode()&worldWritable != 0 {
		return errWorldWritable
	}
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	link, err := os.Lstat(path) // a stranger's link may lead into a directory of their own
	if err != nil {
		return err
	}
	if isStranger(info, filepath.Dir(target)) || isStranger(link, filepath.Dir(path)) {
		return errStranger
	}
	return nil
}

// isStranger reports whether the owner of a file in dir could be anybody. The directory's owner is
// trusted, because root may run a service's command once.
func isStranger(file fs.FileInfo, dir string) bool {
	user := atomicfile.OwnerOf(file).UID
	if user == 0 || user == os.Geteuid() {
		return false
	}
	info, err := os.Stat(dir)
	return err != nil || info.Mode()&worldWritable != 0 && atomicfile.OwnerOf(info).UID != user
}
