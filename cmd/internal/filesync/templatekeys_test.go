package filesync

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/client/sealing"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

func TestKeyIndexAgreesWithFilter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key := rapid.StringOfN(rapid.SampledFrom([]rune("aab...*>% \u00a0")), 1, 6, -1)
		keys := rapid.SliceOfN(key, 1, 40).Draw(t, "keys")
		index := keyIndex{byShape: make(map[string]map[string][]string)}
		for _, key := range keys {
			index.forms = append(index.forms, fanout.SubjectForm(key))
		}
		for range 10 {
			tokens := strings.Split(rapid.SampledFrom(index.forms).Draw(t, "form"), ".")
			for i, token := range tokens {
				tokens[i] = rapid.SampledFrom([]string{token, "*"}).Draw(t, "token")
			}
			if i := rapid.IntRange(0, 2*len(tokens)).Draw(t, "tail"); i <= len(tokens) {
				tokens = append(tokens[:i], ">")
			}
			pattern := strings.Join(tokens, ".")
			filter, err := fanout.PatternFilter(pattern)
			if err != nil {
				continue
			}
			var want []string
			for i, key := range keys {
				if filter.Match(key) {
					want = append(want, index.forms[i])
				}
			}
			if got := index.find(pattern); !slices.Equal(got, want) {
				t.Fatalf("%s matches %q, want %q", pattern, got, want)
			}
		}
	})
}

// Allocations stand in for steps: matching a key with a space takes at least one.
func TestNestedKeysAreLinear(t *testing.T) {
	const text = `{{ range keys "names.*" }}{{ len (keys (printf "hosts.%s.*" .Name)) }}{{ len (keys (printf "*.%s.>" .Name)) }}{{ end }}`
	file, err := openTemplate(clitest.TempFile(t, "tmpl", text), mirror.One("app.>"), typed.Plain, new(sealing.Opener), nil)
	if err != nil {
		t.Fatal(err)
	}
	allocations := func(services int) float64 {
		ready := make(chan struct{})
		m, err := fanout.NewMirror(t.Context(), func(ctx context.Context, w *fanout.MirrorWriter) error {
			for i := range services {
				for _, key := range []string{"app.names.s %d", "app.hosts.s %d.a", "app.hosts.s %d.b", "app.ports.s %d.a"} {
					w.Apply(&fanout.Event{Op: fanout.Put, Key: fmt.Sprintf(key, i), Revision: 1})
				}
			}
			w.Commit(1)
			close(ready)
			<-ctx.Done()
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		<-ready
		return testing.AllocsPerRun(1, func() {
			if out, err := file.render(m.State()); err != nil || string(out) != strings.Repeat("23", services) {
				t.Fatalf("rendered %.40q, %v; want 23 for each service", out, err)
			}
		})
	}
	if few, many := allocations(50), allocations(400); many > 2*8*few {
		t.Errorf("rendering took %v allocations for 50 services, and %v for 400", few, many)
	}
}

// Templates from Consul and etcd separate names with slashes, which import has turned into dots.
func TestTemplateNamesWithSlashes(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for key, value := range map[string]string{"db.host": "db1", "a/b": "slash", "a.b": "dot"} {
		clitest.Put(t, n, "app."+key, value)
	}
	for action, want := range map[string]string{
		`key "db/host" "default"`:                 "db1",
		`key "/db/host"`:                          "db1",
		`key "a/b"`:                               "slash",
		`key "db/port" "default"`:                 "default",
		`range keys "db/*" }}<{{ .Name }}>{{ end`: "<host>",
		`key "app/db/host" "default"`:             `write "db.host" instead of "app/db/host"`,
		`range keys "/app/db/*" }}{{ end`:         `write "db.*" instead of`,
	} {
		file := filepath.Join(t.TempDir(), "out")
		_, output := syncOnce(t, n, "app.>", file, "--template", clitest.TempFile(t, "t", "{{ "+action+" }}"))
		if got := clitest.ReadFile(file); got != want && !(strings.HasPrefix(want, "write") && strings.Contains(output, want)) {
			t.Errorf("%s renders %q, want %s; %s", action, got, want, output)
		}
	}
}
