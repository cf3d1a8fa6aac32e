package child

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestUnreadInputDoesNotDelay: a job finishes while a background process still has most of a large
// input to read, and that process then gets all of it.
func TestUnreadInputDoesNotDelay(t *testing.T) {
	dir := t.TempDir()
	cmd := exec.Command("sh", "-c", `exec 3<&0; (until [ -e go ]; do sleep 0.01; done; wc -c <&3 > count) &`)
	cmd.Dir = dir
	job, err := Start(cmd, Options{KeepBackground: true, Input: make([]byte, 1_000_000)})
	if err != nil {
		t.Fatal(err)
	}
	wait.Within(t, "the job", func() struct{} { return <-job.Done() })
	if err := os.WriteFile(filepath.Join(dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the background process finishes", func() bool { return !job.alive() })
	if count, _ := os.ReadFile(filepath.Join(dir, "count")); job.Err() != nil || strings.TrimSpace(string(count)) != "1000000" {
		t.Errorf("job error = %v and bytes read = %q, want no error and 1000000", job.Err(), count)
	}
}
