//go:build cli

package e2e

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// busyBoxTools returns a directory with a link for each of BusyBox's commands, as Alpine has.
func busyBoxTools(t *testing.T) string {
	t.Helper()
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Fatalf("%v; install Debian's package busybox", err)
	}
	dir := t.TempDir()
	if out, err := proctest.CombinedOutput(exec.Command(busybox, "--install", "-s", dir)); err != nil {
		t.Fatalf("busybox --install: %v: %s", err, out)
	}
	return dir
}

// TestScriptsUnderBusyBox runs the scripts in deploy/, and fails if a new one has no case. Commands
// that would change the host only print their arguments.
func TestScriptsUnderBusyBox(t *testing.T) {
	cases := map[string]map[string]string{ // by script and arguments: a part of the output
		"watchcast-reload-nginx": {}, // see TestReloadScript
		"deb/restart-node":       {}, // it needs systemd; see e2e/deb
		"deb/close-config":       {}, // see TestPackageClosesAConfigFileWithASecret
		"deb/postinst":           {"configure": "starts the node", "configure 0.22.0": "systemctl restart --no-block", "abort-upgrade": ""},
		"deb/prerm":              {"remove": "systemctl disable --now", "upgrade": ""},
		"deb/postrm":             {"remove": "systemctl daemon-reload", "purge": "was kept"},
	}
	tools, stubs := busyBoxTools(t), t.TempDir()
	for _, name := range []string{"systemctl", "systemd-sysusers"} {
		writeExecutable(t, filepath.Join(stubs, name), "#!/bin/sh\necho "+name+" \"$@\"\n")
	}
	existing := strings.NewReplacer("/run/systemd/system", stubs, "/var/lib/watchcast", stubs)
	err := fs.WalkDir(os.DirFS(deployDir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		script, err := os.ReadFile(filepath.Join(deployDir, name))
		if !bytes.HasPrefix(script, []byte("#!")) {
			return err
		}
		if cases[name] == nil || !bytes.HasPrefix(script, []byte("#!/bin/sh\n")) {
			t.Errorf("deploy/%s must start with #!/bin/sh, and needs a case in this test", name)
		}
		for args, want := range cases[name] {
			cmd := exec.Command(filepath.Join(tools, "sh"), append([]string{"-c", existing.Replace(string(script)), name}, strings.Fields(args)...)...)
			cmd.Env = []string{"PATH=" + stubs + ":" + tools}
			if out, err := proctest.CombinedOutput(cmd); err != nil || !strings.Contains(string(out), want) || want == "" && len(out) > 0 {
				t.Errorf("%s %s: %v; output = %q, want %q", name, args, err, out, want)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestPackageClosesAConfigFileWithASecret: the service closes its config file to other users if it
// holds a secret, and only then.
func TestPackageClosesAConfigFileWithASecret(t *testing.T) {
	tools, stubs := busyBoxTools(t), t.TempDir()
	packaged, err := os.ReadFile(filepath.Join(deployDir, "deb/watchcast.yaml"))
	script, scriptErr := os.ReadFile(filepath.Join(deployDir, "deb/close-config"))
	if err != nil || scriptErr != nil {
		t.Fatal(err, scriptErr)
	}
	writeExecutable(t, filepath.Join(stubs, "chgrp"), "#!/bin/sh\n") // this host lacks the group
	script = bytes.ReplaceAll(script, []byte("chgrp"), []byte(filepath.Join(stubs, "chgrp")))
	for line, want := range map[string]fs.FileMode{
		"cluster-secret: 0123456789abcdef": 0o640, "nats-url: token@b1": 0o640, "nats-url:\n- nats://u:p@b1": 0o640,
		"": 0o644, "cluster-secret:": 0o644, "cluster-secret-file: /etc/secret": 0o644, "nats-url: nats://b1 # ask ops@example.com": 0o644,
	} {
		file := filepath.Join(t.TempDir(), "watchcast.yaml")
		if err := errors.Join(os.WriteFile(file, []byte(string(packaged)+line), 0o600), os.Chmod(file, 0o644)); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(filepath.Join(tools, "sh"), "-c", string(script), "close-config", file)
		cmd.Env = []string{"PATH=" + tools}
		out, err := proctest.CombinedOutput(cmd)
		if info, statErr := os.Stat(file); err != nil || statErr != nil || info.Mode() != want {
			t.Errorf("with %q: %v, %s; the file is %v, want the mode %o", line, err, out, info, want)
		}
	}
}
