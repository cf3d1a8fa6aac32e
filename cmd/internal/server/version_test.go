package server

import (
	"testing"

	"github.com/watchcast/watchcast/internal/client/release"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestVersion: a binary without a tag reports the latest release, in a form that a node accepts.
func TestVersion(t *testing.T) {
	t.Parallel()
	for module, want := range map[string]string{
		"(devel)": release.Version,
		"v1.2.3":  "1.2.3",
		"v0.0.0-20260102030405-0123456789ab+dirty": release.Version + "+20260102030405.0123456789ab.dirty",
	} {
		n := nodetest.Start(t, func(c *node.Config) { c.Version = versionOf(module) })
		if got := n.Status().Version; got != want {
			t.Errorf("module version %s is reported as %s; want %s", module, got, want)
		}
	}
}
