package filesync

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// --splay delays changes, but neither the first write nor a stop. A sync with a short splay serves
// as the clock.
func TestSplayDelaysOnlyChanges(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "first")
	contains := func(file, text string) func() bool {
		return func() bool { return strings.Contains(clitest.ReadFile(dir+file), text) }
	}
	slow := startSync(t, n.NATSURL(), "app.>", dir+"/slow.env", "--settle", "0", "--splay", "100000h")
	fast := startSync(t, n.NATSURL(), "app.>", dir+"/fast.env", "--splay", "50ms")
	slow.Await("the first write", contains("/slow.env", "first"))
	fast.Await("the first write", contains("/fast.env", "first"))
	clitest.Put(t, n, "app.a", "second")
	fast.Await("the change", contains("/fast.env", "second"))
	slow.Stop()
	fast.Stop()
	if !contains("/slow.env", "first")() {
		t.Error("the change was not delayed")
	}
}
