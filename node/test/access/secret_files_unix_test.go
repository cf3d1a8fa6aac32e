//go:build unix

package access_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestExposedSecretFile: a new node does not start with a secret file that other users can change,
// and a node with data closes it. A file in a private directory is not exposed.
func TestExposedSecretFile(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("/tmp", "exposed") // others may be unable to reach t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	chmod := func(path string, mode fs.FileMode) {
		t.Helper()
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
	}
	c := clustertest.Single(t)
	c.HTTP, c.HTTPTokenFile = "127.0.0.1:0", filepath.Join(dir, "tokens")
	if err := os.WriteFile(c.HTTPTokenFile, []byte("secret-of-the-test"), 0o600); err != nil {
		t.Fatal(err)
	}
	chmod(c.HTTPTokenFile, 0o666)
	chmod(dir, 0o755)
	n, err := node.Start(wait.Bounded(t), c)
	errstest.OneLine(t, errors.Join(err, n.Close()), node.ErrConfig, c.HTTPTokenFile, "chmod o-rwx")

	chmod(dir, 0o700)
	clustertest.Stop(t, clustertest.StartReady(t, c))

	chmod(dir, 0o755)
	errstest.OneLine(t, errors.Join(c.Check()...), node.ErrConfig, c.HTTPTokenFile)
	clustertest.StartReady(t, c)
	if info, err := os.Stat(c.HTTPTokenFile); err != nil || info.Mode() != 0o660 {
		t.Errorf("after a restart, the file is %v, %v; want the mode 660", info, err)
	}
}

// TestExposedUsersFile: the users file is a secret file if it contains a plaintext password.
func TestExposedUsersFile(t *testing.T) {
	t.Setenv("PASSWORD_OF_APP", "secret-of-the-test")
	dir, err := os.MkdirTemp("/tmp", "exposed")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	c := clustertest.Single(t)
	c.NATSConfig = filepath.Join(dir, "users.conf")
	for password, exposed := range map[string]bool{
		`"secret-of-the-test"`:                     true,
		"$PASSWORD_OF_APP":                         false,
		`"$2a$04$` + strings.Repeat("a", 53) + `"`: false,
	} {
		users := "authorization { users = [{user: app, password: " + password + "\n}] }"
		if err := errors.Join(os.WriteFile(c.NATSConfig, []byte(users), 0o600), os.Chmod(c.NATSConfig, 0o666), os.Chmod(dir, 0o755)); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(c.Check()...); exposed {
			errstest.OneLine(t, err, node.ErrConfig, c.NATSConfig, "chmod o-rwx")
		} else if err != nil {
			t.Errorf("with the password %s: %v", password, err)
		}
	}
}
