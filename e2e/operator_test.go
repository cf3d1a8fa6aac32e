//go:build cli

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/jwt/v2"
)

// TestOperatorMode runs the recipe in docs/guide/external-nats.md with the real nats command. The
// application's user can write and list its own keys, and no others.
func TestOperatorMode(t *testing.T) {
	page := readPage(t, "docs/guide/external-nats.md")
	host := furnish(t, loopback(145)) + "1"
	data := t.TempDir()
	t.Setenv("XDG_DATA_HOME", data) // the nats command keeps its keys there
	typeCommands(t, "$ nats auth operator add acme\n$ nats auth user add admin SYSTEM --defaults --credential system.creds")
	read := func(file string) string {
		token, err := os.ReadFile(filepath.Join(data, "nats/nsc/stores/acme", file))
		if err != nil {
			t.Fatal(err)
		}
		return string(token)
	}
	system, err := jwt.DecodeAccountClaims(read("accounts/SYSTEM/SYSTEM.jwt"))
	if err != nil {
		t.Fatal(err)
	}
	save(t, "operator.jwt", read("acme.jwt"))
	save(t, "server.conf", fmt.Sprintf("listen: %q\noperator: operator.jwt\nsystem_account: %s\nresolver { type: full, dir: jwt }\nresolver_preload { %[2]s: %q }",
		host+":4222", system.Subject, read("accounts/SYSTEM/SYSTEM.jwt")))
	start(t, "nats-server", "-c", "server.conf").waitFor(`Server is ready`)

	t.Setenv("WATCHCAST_HTTP", host+":8080")
	typeCommands(t, strings.ReplaceAll(sessionWith(t, page, "nats auth account add"), "//b1", "//"+host))
	typeCommands(t, strings.ReplaceAll(sessionWith(t, page, "--nats-creds service.creds"), "//b1", "//"+host))
	app := func(args ...string) *process {
		return start(t, "watchcast", append(args, "-s", host, "--creds", "app.creds")...)
	}
	if p := app("list", "app.>"); p.exit() != 0 || !strings.Contains(p.output(), "blue") {
		t.Errorf("list = %q, want the value that the recipe wrote", p.output())
	}
	watch := app("watch", "app.>")
	watch.waitFor(`blue`)
	app("put", "app.color", "green").exit()
	watch.waitFor(`green`)
	if p := app("put", "other.color", "red"); p.exit() == 0 {
		t.Error("the application can write outside its prefix")
	}
}
