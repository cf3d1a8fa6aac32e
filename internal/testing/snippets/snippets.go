// Package snippets builds and runs the Go programs in the documentation.
package snippets

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"go/doc"
	"go/format"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// goBlock matches a Go block and, if one follows it, the text block with its output.
var goBlock = regexp.MustCompile("(?ms)^ *```go\n(.*?)^ *```\n(?:\n```text\n(.*?)^```$)?")

// Program is a Go program in the documentation.
type Program struct {
	Page         string // or the name of an example
	code, output string
	command      []string // set by Build
}

// Docs returns the tree whose documentation the tests run. It is root, unless make released selects
// the source of the previous release.
func Docs(root string) string { return cmp.Or(os.Getenv("WATCHCAST_TEST_DOCS"), root) }

// Pages returns the paths of the manual's pages, in all folders under root/docs.
func Pages(t *testing.T, root string) (pages []string) {
	t.Helper()
	err := filepath.WalkDir(filepath.Join(root, "docs"), func(path string, _ os.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" {
			pages = append(pages, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return pages
}

// blocks returns the matches of goBlock on a page.
func blocks(t *testing.T, page string) [][]string {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	return goBlock.FindAllStringSubmatch(string(text), -1)
}

func isTest(code string) bool { return strings.HasPrefix(code, "func Test") }

// Tests returns the source of the test functions on a page, which [Find] skips.
func Tests(t *testing.T, page string) (tests []string) {
	t.Helper()
	for _, block := range blocks(t, page) {
		if isTest(block[1]) {
			tests = append(tests, block[1])
		}
	}
	return tests
}

// Find returns the programs on a page, in order.
func Find(t *testing.T, page string) (programs []*Program) {
	t.Helper()
	for _, block := range blocks(t, page) {
		if isTest(block[1]) {
			continue
		}
		if !strings.HasPrefix(block[1], "package main\n") || block[2] == "" {
			t.Fatalf("%s: a Go block must be a test, or a complete program followed by a text block with its output:\n%s", page, block[1])
		}
		programs = append(programs, &Program{Page: page, code: block[1], output: block[2]})
	}
	return programs
}

// Examples returns the examples in a Go test file as programs. Each ends with a comment that lists
// its output, after the line "Output:" or, if it needs a node, "Prints:".
func Examples(t *testing.T, path string) (programs []*Program) {
	t.Helper()
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, path, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	for _, example := range doc.Examples(file) {
		if example.Play == nil {
			t.Fatalf("%s: Example%s is not a complete program; move it to the package's external tests", path, example.Name)
		}
		var code strings.Builder
		if err := format.Node(&code, positions, example.Play); err != nil {
			t.Fatal(err)
		}
		p := &Program{Page: "Example" + example.Name, code: code.String(), output: example.Output}
		for _, comment := range example.Play.Comments {
			if output, ok := strings.CutPrefix(comment.Text(), "Prints:\n"); ok {
				p.output = output
			}
		}
		if p.output == "" {
			t.Fatalf("%s: %s does not say what it prints", path, p.Page)
		}
		programs = append(programs, p)
	}
	return programs
}

// Uses reports whether the program's source contains a name.
func (p *Program) Uses(name string) bool { return strings.Contains(p.code, name) }

// Command returns the command that runs the program in dir, against the node at url.
func (p *Program) Command(ctx context.Context, dir, url string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, p.command[0], p.command[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "NATS_URL="+url)
	return cmd
}

// Start runs the program against the node at url, and checks that it prints what the page shows.
// Most programs then keep running, until the test ends.
func (p *Program) Start(t *testing.T, url string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	cmd := p.Command(ctx, t.TempDir(), url)
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cancel()
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		proctest.Wait(t, cmd)
	})
	if got, err := io.ReadAll(io.LimitReader(stdout, int64(len(p.output)))); err != nil || string(got) != p.output {
		t.Errorf("the program prints %q (%v); the page shows %q", got, err, p.output)
	}
}

// Run runs the program against the node at url, and checks that it succeeds and prints exactly the
// documented output.
func (p *Program) Run(t *testing.T, url string) {
	t.Helper()
	process := proctest.Start(t, p.Command(t.Context(), t.TempDir(), url))
	if code := process.Wait(); code != 0 || process.Stdout.String() != p.output {
		t.Errorf("the program prints %q and exits with %d; want %q and 0", process.Stdout, code, p.output)
	}
}

// Build builds the programs in the module whose root is the current directory. They share one
// binary, because linking one for each would take seconds apiece.
func Build(t *testing.T, module string, snippets []*Program) {
	files := make(map[string]string)
	var header, mains strings.Builder
	for i, s := range snippets {
		files[fmt.Sprintf("s%d/snippet.go", i)] = strings.NewReplacer(
			"package main", `package snippet; import snippetenv "os"`,
			"func main()", "func Main()",
			`"nats://127.0.0.1:4222"`, `snippetenv.Getenv("NATS_URL")`,
		).Replace(s.code) + "var _ = snippetenv.Getenv\n"
		fmt.Fprintf(&header, "import s%d \"%s/snippets/s%[1]d\"\n", i, module)
		fmt.Fprintf(&mains, "\"%d\": s%[1]d.Main, ", i)
	}
	files["main.go"] = fmt.Sprintf("package main\nimport \"os\"\n%sfunc main() { map[string]func(){%s}[os.Args[1]]() }\n", &header, &mains)

	// An overlay places the files in this module without writing to the source tree.
	dir, replace := t.TempDir(), make(map[string]string)
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, strings.ReplaceAll(name, "/", "-"))
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for name, code := range files {
		replace[filepath.Join("snippets", name)] = write(name, []byte(code))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	binary := filepath.Join(dir, "snippets.exe")
	build := exec.CommandContext(t.Context(), "go", "build", "-overlay", write("overlay.json", overlay), "-ldflags=-s -w", "-o", binary, "./snippets")
	if out, err := proctest.CombinedOutput(build); err != nil {
		for i, s := range snippets {
			t.Logf("s%d is in %s", i, s.Page)
		}
		t.Fatalf("%v\n%s", err, out)
	}
	for i, s := range snippets {
		s.command = []string{binary, strconv.Itoa(i)}
	}
}
