package filesync

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestDirectoryGainsLayers: a sync may add layers to a directory, after which one without them is
// rejected, so that the two cannot undo each other.
func TestDirectoryGainsLayers(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "shared.a", "1")
	clitest.Put(t, n, "shared.b", "1")
	clitest.Put(t, n, "shop.b", "2")
	mustSync(t, n, "shop.>", dir)
	mustSync(t, n, "shared.>", "shop.>", "region.>", dir)
	if got := files(t, dir); got != "a=1 b=2 " {
		t.Errorf("the directory has %s", got)
	}
	if code, output := syncOnce(t, n, "shop.>", dir); code != cli.Usage || !strings.Contains(output, "holds the keys of") {
		t.Errorf("without the layers: exit code %d: %s", code, output)
	}
}

func TestLayersInTemplatesAndErrors(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	for key, value := range map[string]string{
		"shared.a": "1", "shared.db.host": "x", "shared.z": "1", "shop.a": "2", "case.db_host": "y", "case.DB_HOST": "z", "null.m": "null",
	} {
		clitest.Put(t, n, key, value)
	}
	t.Run("template", func(t *testing.T) {
		file := filepath.Join(dir, "out")
		mustSync(t, n, "shared.>", "shop.>", file, "--template", clitest.TempFile(t, "t", `{{ range keys ">" }}{{ .Key }}={{ .Value }} {{ end }}`))
		if got := clitest.ReadFile(file); got != "a=2 db.host=x z=1 " {
			t.Errorf("the file has %s", got)
		}
	})
	fullName := clitest.TempFile(t, "t", `{{ key "shop.a" "0" }}`)
	for args, want := range map[string]string{
		"case.> DIR/a.env":                      "the keys case.DB_HOST and case.db_host have the same name",
		"null.> DIR/a.toml --typed":             "null.m: ",
		"shop.> DIR/a --template " + fullName:   `write "a" instead of "shop.a"`,
		"shop.> --template " + fullName:         "is a pattern; add a directory or a file",
		"shared.db.> DIR/a.env":                 "overlap",
		"DIR/a.env ./reload-without-the-dashes": "put -- before a command",
	} {
		code, output := syncOnce(t, n, strings.Fields("shared.> "+strings.ReplaceAll(args, "DIR", dir))...)
		if code == cli.OK || !strings.Contains(output, want) {
			t.Errorf("%s: exit code %d: %s", args, code, output)
		}
	}
}

func TestEmptyLayerIsNamed(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "shared.a", "1")
	clitest.Put(t, n, "shop.a", "2")
	code, output := syncOnce(t, n, "shared.>", "shpo.>", "shop.>", t.TempDir())
	if code != cli.OK || !strings.Contains(output, `no key matches the layer "shpo.>"`) || strings.Count(output, "the layer") != 1 {
		t.Errorf("exit code %d: %s", code, output)
	}
}
