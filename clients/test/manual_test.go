//go:build clients

package clients_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// examples returns the code blocks of a language in a page, with the URL of a node in place of the
// default.
func examples(t *testing.T, l language, page, url string) (blocks []string) {
	text, err := os.ReadFile(filepath.Join("../..", page))
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?ms)^```"+string(l)+"\n(.*?)^```$").FindAllSubmatch(text, -1) {
		blocks = append(blocks, strings.ReplaceAll(string(block[1]), "http://localhost:8080", url))
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no example in %s", page, l)
	}
	return blocks
}

// TestManualExamples runs every example of the clients' page until it ends or
// prints a line, with stand-ins for the application around it. An endless loop must print when a
// key changes.
func TestManualExamples(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, cache := nodetest.Start(t), t.TempDir()
		put(t, n, "app.workers", "4")
		identity, seal := newIdentity(t)
		put(t, n, "shop.db.password", seal("canary.db.password shop.db.password", "correct-horse"))
		source, err := filepath.Abs("../javascript/src/index.js")
		if err != nil {
			t.Fatal(err)
		}
		var blocks []string
		for _, page := range []string{"python-javascript.md", "cache.md", "sealed.md"} {
			blocks = append(blocks, examples(t, l, "docs/guide/"+page, n.HTTPURL())...)
		}
		command, prelude := []string{"node", "--input-type=module", "--eval"}, `
			globalThis.Client = (await import("watchcast")).Client;
			Object.assign(globalThis, { client: new globalThis.Client(URL), url: URL + "/healthz", password: "" });
			Object.assign(globalThis, { pool: { resize() {} }, runJob: async () => {} });
			setInterval(writer => writer.put("app.n", ""), 50, globalThis.client);
			EXAMPLE; console.log("done");`
		if l == python {
			command, prelude = []string{debianPython, "-u", "-c"}, strings.ReplaceAll(`
				import threading, time, types
				from watchcast import Client, Put
				client, password, items = Client(URL), "", ["item"]
				pool = types.SimpleNamespace(resize=int)
				serve = run_job = lambda: None
				def write(writer):
				    while writer.put("app.n", ""):
				        time.sleep(0.05)
				threading.Thread(target=write, args=[client], daemon=True).start()
				EXAMPLE
				print("done")`, "\t", "")
		}
		for i, block := range blocks {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				code := strings.NewReplacer("URL", fmt.Sprintf("%q", n.HTTPURL()), "EXAMPLE", block).Replace(prelude)
				code = strings.NewReplacer("/var/cache/shop", cache, "/etc/shop/identity", identity).Replace(code)
				p := start(t, nil, command, strings.ReplaceAll(code, `"watchcast"`, fmt.Sprintf("%q", source)))
				if line := p.line(); strings.Contains(block, "shop.db.password") && line != "correct-horse" {
					t.Errorf("the example prints %q instead of the password:\n%s", line, block)
				}
				if strings.Contains(p.stderr.String(), "rejected") {
					t.Errorf("the example rejects its state:\n%s", block)
				}
			})
		}
	})
}
