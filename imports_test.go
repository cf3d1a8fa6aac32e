// Package watchcast_test holds the tests of the repository as a whole.
package watchcast_test

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/watchcast/watchcast/"

// TestImportsGoOneWay holds the direction of imports: package fanout imports none of ours, fsm and nats import
// fanout, node composes them, and the commands only wire. Below nats, publisher and service import protocol, and
// none of them the client.
func TestImportsGoOneWay(t *testing.T) {
	allowed := map[string][]string{ // a name that ends with a slash is for all packages below
		"fanout":               {},
		"fanout/fanouttest":    {"fanout"},
		"fsm":                  {"fanout"},
		"nats/protocol":        {"fanout", "internal/jsonerr", "internal/textfile"},
		"nats/publisher":       {"fanout", "nats/protocol", "internal/jsonerr", "internal/textfile"},
		"nats/service":         {"fanout", "nats/protocol", "internal/jsonerr", "internal/logging", "internal/textfile"},
		"nats":                 {"fanout", "nats/", "internal/jsonerr", "internal/logging", "internal/reload", "internal/textfile"},
		"raftwatch":            {"fanout", "fsm", "nats/protocol", "nats/publisher", "nats/service", "internal/jsonerr", "internal/logging", "internal/textfile"},
		"node":                 {"fanout", "fsm", "nats", "nats/", "internal/archive", "internal/certs", "internal/jsonerr", "internal/logging", "internal/reload", "internal/textfile", "node/internal/"},
		"cmd/internal/server":  {"fanout", "fsm", "nats", "nats/", "node", "node/internal/", "internal/"},
		"cmd/node":             {"internal/", "fanout", "fsm", "nats", "nats/", "node", "node/internal/"},
		"cmd/subscriber":       {"internal/", "fanout", "nats", "nats/"},
		"cmd/internal/client":  {"fanout", "nats", "nats/", "internal/"},
		"internal/archive":     {"fanout", "fsm"},
		"cmd/internal/keyfile": {"fanout", "cmd/internal/document", "internal/jsonerr", "internal/textfile"},
	}
	// What package node is made of, from the bottom up.
	for pkg, may := range map[string][]string{
		"node/internal/errs":       {},
		"node/internal/rights":     {"fanout", "nats/protocol", "internal/jsonerr", "internal/textfile"},
		"node/internal/lifecycle":  {"node/internal/errs"},
		"node/internal/datadir":    {"fanout", "fsm", "internal/jsonerr", "node/internal/errs"},
		"node/internal/raftstore":  {"fanout", "fsm", "internal/jsonerr", "node/internal/datadir", "node/internal/errs"},
		"node/internal/kvapi":      {"fanout", "fsm", "nats/protocol", "nats/service", "internal/jsonerr", "internal/logging", "internal/textfile", "node/internal/rights"},
		"node/internal/page":       {},
		"node/internal/writelog":   {},
		"node/internal/httpapi":    {"fanout", "fsm", "nats/protocol", "internal/jsonerr", "internal/reload", "internal/textfile", "node/internal/errs", "node/internal/page", "node/internal/rights"},
		"node/internal/broker":     {"fanout", "nats", "nats/", "internal/jsonerr", "internal/logging", "internal/reload", "internal/textfile", "node/internal/errs", "node/internal/lifecycle", "node/internal/rights"},
		"node/internal/publishing": {"fanout", "fsm", "nats", "nats/", "internal/jsonerr", "internal/logging", "internal/reload", "internal/textfile", "node/internal/broker", "node/internal/datadir", "node/internal/errs", "node/internal/lifecycle", "node/internal/rights"},
		"node/internal/transport":  {"fanout", "fsm", "internal/certs", "internal/jsonerr", "internal/reload", "internal/textfile", "node/internal/datadir", "node/internal/errs"},
		"node/internal/consensus":  {"fanout", "fsm", "internal/certs", "internal/jsonerr", "internal/logging", "internal/reload", "internal/textfile", "node/internal/datadir", "node/internal/errs", "node/internal/raftstore", "node/internal/transport"},
		"node/internal/membership": {"fanout", "fsm", "nats/protocol", "internal/certs", "internal/jsonerr", "internal/logging", "internal/reload", "internal/textfile", "node/internal/consensus", "node/internal/datadir", "node/internal/errs", "node/internal/httpapi", "node/internal/lifecycle", "node/internal/page", "node/internal/raftstore", "node/internal/rights", "node/internal/transport"},
	} {
		allowed[pkg] = may
	}
	for pkg, may := range allowed {
		for _, dep := range deps(t, pkg) {
			own, ok := strings.CutPrefix(dep, module)
			switch own {
			case "internal/atomicfile", "internal/kverr", "internal/keytree", "node/internal/listen", "internal/clusterid": // small parts that all may share
				continue
			}
			if ok && own != pkg && !slices.ContainsFunc(may, func(name string) bool {
				return own == name || strings.HasSuffix(name, "/") && strings.HasPrefix(own, name)
			}) {
				t.Errorf("%s imports %s; it may import %v", pkg, own, may)
			}
		}
	}
}

// TestHeavyDependencies keeps nats-server out of packages that need no broker, and Raft out of fanout and nats.
func TestHeavyDependencies(t *testing.T) {
	const (
		broker = "github.com/nats-io/nats-server/v2/server"
		raft   = "github.com/hashicorp/raft"
		client = "github.com/nats-io/nats.go"
	)
	banned := map[string][]string{
		"fanout":         {broker, raft, client},
		"fsm":            {broker, client},
		"nats":           {broker, raft},
		"raftwatch":      {broker},
		"cmd/subscriber": {broker, raft},
	}
	for pkg, list := range banned {
		for _, dep := range deps(t, pkg) {
			if slices.Contains(list, dep) {
				t.Errorf("%s links %s", pkg, dep)
			}
		}
	}
	if !slices.Contains(deps(t, "cmd/node"), broker) {
		t.Errorf("cmd/node does not link %s: this test looks for the wrong name", broker)
	}
}

// imports returns the packages that each package imports. One call of go list reads all of them.
var imports = sync.OnceValues(func() (map[string][]string, error) {
	out, err := exec.Command("go", "list", "-deps", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...").Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	all := make(map[string][]string)
	for line := range strings.Lines(string(out)) {
		names := strings.Fields(line)
		all[names[0]] = names[1:]
	}
	return all, nil
})

// deps returns what a package links: itself, and what it imports directly or through others.
func deps(t *testing.T, pkg string) []string {
	t.Helper()
	all, err := imports()
	if err != nil {
		t.Fatal(err)
	}
	found := []string{module + pkg}
	for i := 0; i < len(found); i++ {
		next, ok := all[found[i]]
		if !ok && found[i] != "C" && found[i] != "unsafe" {
			t.Fatalf("go list names no package %s", found[i])
		}
		for _, name := range next {
			if !slices.Contains(found, name) {
				found = append(found, name)
			}
		}
	}
	return found
}
