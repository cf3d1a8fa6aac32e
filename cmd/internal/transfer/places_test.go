package transfer_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestInsertingOrMovingAnEntryWritesOneKey(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	var lines []string
	for i := range 4000 {
		lines = append(lines, fmt.Sprintf("k%d: v\n", 4000-i))
	}
	write := func(want string) {
		t.Helper()
		term.Want(importApp(term, "a.yaml", strings.Join(lines, "")), want)
		if term.Run(cli.OK, "export", "app.>", "--format=yaml") != strings.Join(lines, "") {
			t.Fatal("the export differs from the file")
		}
	}
	write("4000 keys written")
	lines = slices.Insert(lines, 2000, "new: v\n")
	write("1 key written, 0 deleted, 4000 unchanged")
	lines = append(lines[1:], lines[0])
	write("1 key written, 0 deleted, 4000 unchanged")
}

func TestOrderSurvivesEditsAndIsUndone(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	importApp(term, "a.yaml", "routes: {users: 1, orders: 2, any: 3}\ndebug: true\n")
	term.Run(cli.OK, "put", "app.routes.users", "4")
	term.Run(cli.OK, "put", "app.routes.b", "5")
	term.Run(cli.OK, "put", "app.routes.a", "6")
	const edited = "routes:\n  users: 4\n  orders: 2\n  any: 3\n  a: 6\n  b: 5\ndebug: true\n"
	term.WantExport("yaml", edited)
	term.WantExport("toml", "routes.users = 4\nroutes.orders = 2\nroutes.any = 3\nroutes.a = 6\nroutes.b = 5\ndebug = true\n")

	moved := clitest.TempFile(t, "a.yaml", "routes: {orders: 2, users: 4, any: 3}\ndebug: true\n")
	term.Want(term.Run(cli.Differs, "import", moved, "--prefix=app", "--dry-run", "--exit-code"), `\(new place in its file\)`)
	imported := term.Run(cli.OK, "import", moved, "--prefix=app")
	term.WantExport("yaml", "routes:\n  orders: 2\n  users: 4\n  any: 3\n  a: 6\n  b: 5\ndebug: true\n")
	term.Undo(imported)
	term.WantExport("yaml", edited)
}

func TestPatchMovesNoEntry(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	importApp(term, "a.yaml", "{name: 1, routes: {users: {p: 1}, orders: {p: 1}, any: {p: 1}}}")
	const patch = "{routes: {any: {z: 2, a: 2}}, name: 2}"
	importApp(term, "a.yaml", patch)
	term.Want(importApp(term, "a.yaml", patch), "0 keys written")
	term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "b: 3"), "--prefix=app.routes.orders")
	term.WantExport("json", `{
  "name": 2,
  "routes": {
    "users": {
      "p": 1
    },
    "orders": {
      "p": 1,
      "b": 3
    },
    "any": {
      "p": 1,
      "z": 2,
      "a": 2
    }
  }
}
`)
}

func TestPatchOfTopLevelEntriesMovesNone(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	importApp(term, "a.yaml", "{a: 1, b: 1, c: 1, any: 1}")
	importApp(term, "a.yaml", "{any: 2, a: 2}")
	term.WantExport("properties", "a=2\nb=1\nc=1\nany=2\n")

	// The ranks of a larger file under the prefix do not make the whole file a patch.
	var other strings.Builder
	for i := range 3000 {
		fmt.Fprintf(&other, "k%d: 1\n", i)
	}
	term.Run(cli.OK, "import", clitest.TempFile(t, "web.yaml", other.String()), "--prefix=app.web")
	term.Want(importApp(term, "a.yaml", "{b: 1, a: 2, c: 1, any: 2}"), "1 key written")
}

func TestFilesOfOneMapAreInTheOrderOfTheirNames(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	term.Run(cli.OK, "deploy", clitest.WriteTree(t, "routes/a.yaml", "z: 1", "routes/z.yaml", "z: 1"), "--prefix=app")
	term.Want(term.Run(cli.OK, "deploy", clitest.WriteTree(t, "routes.yaml", "top: 1", "routes/a.yaml", "z: 1", "routes/z.yaml", "{x: 1, z: 1}"), "--prefix=app"), "2 keys written")
	term.WantExport("properties", "routes.top=1\nroutes.a.z=1\nroutes.z.x=1\nroutes.z.z=1\n")
}

// The keys of 0.21 have no ranks.
func TestStoredKeysGetRanksAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term, tree := keystest.Open(t, "-s", n.NATSURL()), clitest.WriteTree(t, "a.yaml", "{z: 1, b: 2}")
	keystest.WithoutPlaces(t, n).Run(cli.OK, "deploy", tree, "--prefix=app")
	term.WantExport("properties", "a.b=2\na.z=1\n")
	term.Run(cli.OK, "deploy", tree, "--prefix=app", "--dry-run", "--exit-code")
	term.Want(term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{z: 1, c: 3, b: 2}"), "--prefix=app.a", "--missing"), "1 key written")
	term.WantExport("properties", "a.b=2\na.c=3\na.z=1\n")
	term.Want(term.Run(cli.OK, "import", filepath.Join(tree, "a.yaml"), "--prefix=app.a"), "2 keys written, 0 deleted, 0 unchanged")
	term.WantExport("properties", "a.z=1\na.b=2\na.c=3\n")
}

func TestPlacesTakeOnlyTheRoomThatIsLeft(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term, large := keystest.Open(t, "-s", n.NATSURL()), strings.Repeat("v", 300<<10)
	files := []string{"a.yaml", "{z: " + large + ", b: " + large + "}", "b.yaml", "{z: 1" + large + ", b: " + large + "}"}
	keystest.WithoutPlaces(t, n).Run(cli.OK, "deploy", clitest.WriteTree(t, files[:2]...), "--prefix=app")
	tree := clitest.WriteTree(t, files...)
	keystest.WithoutPlaces(t, n).Run(cli.OK, "deploy", tree, "--prefix=app")
	term.Want(term.Run(cli.OK, "deploy", tree, "--prefix=app"), `(?s)no room for the order or folder of 1 file, such as that of app.b.z.*2 keys written`)
	term.Want(term.Run(cli.OK, "deploy", tree, "--prefix=app"), "2 keys written")
	term.Want(term.Run(cli.OK, "deploy", tree, "--prefix=app"), "0 keys written")

	// Without ranks, these new keys only just fit.
	var full strings.Builder
	for i := range 4000 {
		fmt.Fprintf(&full, "k%04d: %s\n", i, strings.Repeat("v", 180))
	}
	term.Want(term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", full.String()), "--prefix=full"), `(?s)no room.*4000 keys written`)
}

func TestExportAndImportKeepFolders(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	files := []string{"nginx/a.conf", "1", "nginx.staging/off/b.conf", "2", "conf.d/100%25/c", "3", "nginx.conf", "4"}
	term.Run(cli.OK, "deploy", clitest.WriteTree(t, files...), "--prefix=app")
	term.Run(cli.OK, "put", "app.nginx.a.conf", "5")
	files[1] = "5"
	for _, prefix := range []string{"app", "copy"} {
		dir := t.TempDir() + "/"
		term.Run(cli.OK, "export", prefix+".>", dir)
		term.Run(cli.OK, "export", prefix+".>", dir, "--force")
		for file := range slices.Chunk(files, 2) {
			if got := clitest.ReadFile(dir + file[0]); got != file[1] {
				t.Errorf("in the export of %s, %s contains %q, want %q", prefix, file[0], got, file[1])
			}
		}
		term.Want(term.Run(cli.OK, "import", dir, "--prefix=app", "--delete"), "0 keys written, 0 deleted")
		term.Run(cli.OK, "import", dir, "--prefix=copy")
		clitest.WriteFile(t, dir+"nginx/other.conf", "")
		term.Want(term.Run(cli.Usage, "export", prefix+".>", dir, "--force"), "other.conf would remain")
	}
	term.Run(cli.OK, "put", "app.nginx", "a file")
	term.Want(term.Run(cli.Usage, "export", "app.>", t.TempDir()+"/"), "have the same name, nginx")
}

func TestFilesStayInTheirFoldersThroughAnExport(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	files := []string{"web/a.conf", "1", "web/off/b.conf", "{{ .x }}\n", "web.test/logo", "\xff", "web/empty", ""}
	term.Run(cli.OK, "deploy", clitest.WriteTree(t, files...), "--prefix=app")
	wantFiles := func(prefix string) {
		t.Helper()
		dir := t.TempDir() + "/"
		term.Run(cli.OK, "export", prefix+".>", dir)
		for file := range slices.Chunk(files, 2) {
			if got, err := os.ReadFile(dir + file[0]); err != nil || string(got) != file[1] {
				t.Errorf("under %s, %s is %q, %v; want %q", prefix, file[0], got, err, file[1])
			}
		}
	}
	for _, format := range []string{"json", "yaml", "toml"} {
		file := filepath.Join(t.TempDir(), "all."+format)
		term.Run(cli.OK, "export", "app.>", file)
		term.Want(term.Run(cli.OK, "import", file, "--prefix=app", "--delete"), "0 keys written, 0 deleted")
		term.Run(cli.OK, "import", file, "--prefix", format)
		wantFiles(format)
	}
	importApp(term, "a.yaml", `web: {a.conf: "2"}`)
	files[1] = "2"
	wantFiles("app")
}
