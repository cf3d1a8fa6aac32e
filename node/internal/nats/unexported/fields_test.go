package unexported

import (
	"net"
	"slices"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestExactVersion(t *testing.T) {
	if !Exact() {
		t.Errorf("no groups form with nats-server %s, which lacks the fields %q; check it against the comment of package delivery, "+
			"run make nats-version, update Version, and run that package's tests with -race and the benchmark fanout", server.VERSION, missing)
	}
}

func TestChangedFieldIsMissing(t *testing.T) {
	defer func(before []string) { missing = before }(slices.Clone(missing))
	for name, f := range map[string]interface{ found() bool }{
		"renamed":         find[net.Conn](clientType, "socket"),
		"another type":    find[int](clientType, "nc"),
		"not in a struct": find[int](clientType, "nc", "fd"),
		"promoted":        find[int64](clientType, "outMsgs"),
	} {
		if f.found() {
			t.Errorf("%s: the field was found", name)
		}
	}
	if Exact() {
		t.Error("groups would form although fields are missing")
	}
}
