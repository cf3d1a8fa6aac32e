package repotest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/node/nodetest"

	// Imported so that go test compiles them before TestSnippets does, instead of both at the same time.
	"github.com/watchcast/watchcast/internal/testing/proctest"
	_ "github.com/watchcast/watchcast/nats/lock"
	_ "github.com/watchcast/watchcast/raftwatch"
)

// goBlock matches a Go block and, if one follows it, the text block with its output.
var goBlock = regexp.MustCompile("(?ms)^ *```go\n(.*?)^ *```\n(?:\n```text\n(.*?)^```$)?")

// snippet is a Go program in the documentation.
type snippet struct{ page, code, output string }

// TestSnippets runs each Go program in the documentation against a new node, and compares what it prints with the page.
func TestSnippets(t *testing.T) {
	t.Chdir(root)
	var snippets []snippet
	for _, page := range pages(t) {
		for _, block := range goBlock.FindAllStringSubmatch(readFile(t, page), -1) {
			if !strings.HasPrefix(block[1], "package main\n") || block[2] == "" {
				t.Fatalf("%s: a Go block must be a complete program, followed by a text block with its output:\n%s", page, block[1])
			}
			snippets = append(snippets, snippet{page, block[1], block[2]})
		}
	}
	if len(snippets) < 5 {
		t.Fatalf("found only %d Go blocks; has their markup changed?", len(snippets))
	}
	binary := buildSnippets(t, snippets)
	for i, s := range snippets {
		t.Run(filepath.Base(s.page), func(t *testing.T) {
			t.Parallel()
			url := nodetest.Start(t).NATSURL()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, binary, strconv.Itoa(i))
			cmd.Dir, cmd.Env, cmd.Stderr = t.TempDir(), append(os.Environ(), "NATS_URL="+url), t.Output()
			stdout, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(io.LimitReader(stdout, int64(len(s.output))))
			cancel() // most of the programs watch until they are killed
			proctest.Wait(t, cmd)
			if err != nil || string(got) != s.output {
				t.Errorf("the program prints %q (%v); the page shows %q", got, err, s.output)
			}
		})
	}
}

// buildSnippets returns a binary that runs the snippet whose index is its argument. Linking a binary for each snippet
// would take seconds apiece.
func buildSnippets(t *testing.T, snippets []snippet) string {
	files := make(map[string]string)
	var header, mains strings.Builder
	for i, s := range snippets {
		files[fmt.Sprintf("s%d/snippet.go", i)] = strings.NewReplacer(
			"package main", `package snippet; import snippetenv "os"`,
			"func main()", "func Main()",
			`"nats://127.0.0.1:4222"`, `snippetenv.Getenv("NATS_URL")`,
		).Replace(s.code) + "var _ = snippetenv.Getenv\n"
		fmt.Fprintf(&header, "import s%d \"github.com/watchcast/watchcast/snippets/s%[1]d\"\n", i)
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
			t.Logf("s%d is in %s", i, s.page)
		}
		t.Fatalf("%v\n%s", err, out)
	}
	return binary
}
