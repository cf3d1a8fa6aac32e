//go:build cli

package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestSealedValuesWithAge runs the recipes of the manual with the age command, which opens what put
// has sealed, and the reverse.
func TestSealedValuesWithAge(t *testing.T) {
	recipes := regexp.MustCompile("(?s)```(?:sh|yml)\n(.*?)```").FindAllStringSubmatch(readPage(t, "docs/guide/sealed.md"), -1)
	if len(recipes) != 5 {
		t.Fatalf("the page has %d recipes, want those for sealing, git, the file, its deploy and a new identity", len(recipes))
	}
	n := startNode(t, t.TempDir())
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("NATS_URL", n.url)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	expect := func(script, want string) {
		t.Helper()
		p := start(t, "bash", "-c", "set -eo pipefail\n"+script)
		if code := p.exit(); code != 0 {
			t.Fatalf("%s: exit code %d: %s", script, code, p.output())
		}
		mustMatch(t, script, p.output(), regexp.QuoteMeta(want))
	}
	const decrypt = `watchcast get shop.db.password --json | grep -o 'watchcast-sealed:[^"]*' | cut -d: -f2 | base64 -d | age -d -i `

	expect(recipes[0][1], "correct-horse\n")
	expect("rm shop.key\n"+strings.Replace(recipes[0][1], "correct-horse", `"it's \$ecret"`, 1), "it's $ecret\n")
	expect(decrypt+"shop.key", "shop.db.password\nit's $ecret")

	expect("password=from-git\n{ printf db.password=\n"+recipes[1][1]+"} >git.env", "")
	for _, prefix := range []string{"canary", "shop"} {
		expect("watchcast import git.env --prefix "+prefix+"; watchcast get --identity shop.key "+prefix+".db.password", "from-git")
	}

	file := regexp.MustCompile(`watchcast-sealed:.*`).ReplaceAllLiteralString(recipes[2][1], "$(\n"+recipes[1][1]+")")
	expect("password=from-a-deploy\nmkdir config\ncat >config/db.yaml <<EOF\n"+file+"EOF\n"+recipes[3][1]+
		"watchcast get --identity shop.key shop.db.password", "from-a-deploy")

	expect("age-keygen -o new.key; age-keygen -y new.key >new.pub\n"+recipes[4][1]+decrypt+"new.key", "shop.db.password\nfrom-a-deploy")
}
