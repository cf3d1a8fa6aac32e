package filesync

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestSyncBacksUpHandwrittenFile: a single file's handwritten content is saved next to it, and
// stays there. Content that sync wrote itself, even before a restart, is simply replaced.
func TestSyncBacksUpHandwrittenFile(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), resolvedTempDir(t)
	const mine = "# my settings\nDB_HOST=localhost\nDEBUG=1\n"
	file, kept := filepath.Join(dir, "app.env"), filepath.Join(dir, sideName(savedCopy, "app.env"))
	clitest.WriteFile(t, file, mine)
	clitest.Put(t, n, "app.db.host", "1")
	if _, output := syncOnce(t, n, "app.>", file); !strings.Contains(output, file+" written (its previous content is now in "+kept+")") || strings.Count(output, "\n") != 1 {
		t.Errorf("printed %q, want one line with the location of the previous content", output)
	}
	info, err := os.Stat(kept)
	if err != nil || info.Mode() != 0o600 || clitest.ReadFile(kept) != mine || !strings.Contains(clitest.ReadFile(file), "DB_HOST=1\n") {
		t.Errorf("the saved copy is %v, %v, %q, and the file contains %q; want the previous content with mode 0600, and the keys", info, err, clitest.ReadFile(kept), clitest.ReadFile(file))
	}
	clitest.Put(t, n, "app.other", "1")
	mustSync(t, n, "app.>", file)
	clitest.Delete(t, n, "app.other")
	mustSync(t, n, "app.>", file)
	if clitest.ReadFile(kept) != mine {
		t.Errorf("after a second sync the saved copy contains %q, want it unchanged", clitest.ReadFile(kept))
	}

	for _, name := range []string{"own.env", "own.json", "own.yaml", "own.properties"} {
		for _, value := range []string{"a b", "it's"} {
			clitest.Put(t, n, "app.db.host", value)
			mustSync(t, n, "app.>", filepath.Join(dir, name), "--strings")
		}
	}
	s := startSync(t, n.NATSURL(), "app.>", filepath.Join(dir, "own.env"))
	clitest.Put(t, n, "app.late", "1")
	s.Await("the new key", func() bool { return strings.Contains(clitest.ReadFile(filepath.Join(dir, "own.env")), "LATE=1\n") })
	clitest.Delete(t, n, "app.late")
	s.Await("the key is gone", func() bool { return !strings.Contains(clitest.ReadFile(filepath.Join(dir, "own.env")), "LATE=1\n") })
	s.Stop()
	if all, err := filepath.Glob(filepath.Join(dir, sideName(savedCopy+"*", "own*"))); err != nil || len(all) > 0 {
		t.Errorf("sync saved a copy of its own output: %v, %v", all, err)
	}
}

// TestSyncRerunsStoppedCommand: a command that sync has stopped runs again at the next start, even
// if it exited with 0.
func TestSyncRerunsStoppedCommand(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	s := startSync(t, n.NATSURL(), "app.>", dir+"/app.env", "--", "sh", "-c", `trap "exit 0" TERM; echo begins > "$0"; while :; do sleep 0.1; done`, dir+"/out")
	s.Await("the command runs", func() bool { return clitest.ReadFile(dir+"/out") == "begins\n" })
	s.Stop()
	mustSync(t, n, "app.>", dir+"/app.env", "--", "sh", "-c", `echo again > "$0"`, dir+"/out")
	if got := clitest.ReadFile(dir + "/out"); got != "again\n" {
		t.Errorf("the command's output = %q, want it to have run again", got)
	}
}

// TestSyncRetriesCommandWithoutKeys: a failed command is retried even if all keys have been deleted
// and the file is kept.
func TestSyncRetriesCommandWithoutKeys(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	if code, output := syncOnce(t, n, "app.>", dir+"/app.env", "--", "false"); code != cli.Failed {
		t.Fatalf("exit code %d, stderr %q", code, output)
	}
	clitest.Delete(t, n, "app.a")
	if code, output := syncOnce(t, n, "app.>", dir+"/app.env", "--", "touch", dir+"/ran"); code != cli.Failed || !strings.Contains(output, "is left unchanged") {
		t.Errorf("exit code %d, stderr %q", code, output)
	}
	if _, err := os.Stat(dir + "/ran"); err != nil {
		t.Errorf("the command did not run: %v", err)
	}
}

func TestSyncNeedsNoFlagForKeysWithoutAType(t *testing.T) {
	t.Parallel()
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.yaml")
	for value, want := range map[string]string{"false": "false", "8080": "8080", "1.10": `"1.10"`, "null": "null", "{}": "{}", `"8080"`: `"8080"`} {
		clitest.Put(t, n, "app.debug", value)
		mustSync(t, n, "app.>", file)
		if got := clitest.ReadFile(file); got != "debug: "+want+"\n" {
			t.Errorf("%s was written as %q, want %s", value, got, want)
		}
	}
}

func TestSyncWritesTheChosenTypes(t *testing.T) {
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.json")
	clitest.Put(t, n, "app.debug", "false")
	want := func(value string, flags ...string) {
		t.Helper()
		mustSync(t, n, append(flags, "app.>", file)...)
		if got := clitest.ReadFile(file); !strings.Contains(got, `"debug": `+value) {
			t.Errorf("with %q, the file contains %s; want %s", flags, got, value)
		}
	}
	want(`"false"`, "--strings")
	want(`false`, "--typed")
	t.Setenv("WATCHCAST_STRINGS", "true")
	want(`"false"`)
	want(`false`, "--typed")
	if code, output := syncOnce(t, n, "app.>", file, "--typed", "--strings"); code != cli.Usage {
		t.Errorf("with both flags: exit code %d, stderr %q; want a usage error", code, output)
	}
}
