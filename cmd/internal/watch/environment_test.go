package watch

import (
	"io"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// TestMisspelledVariableWarns: a variable with one wrong letter causes a warning. A node's
// variables, which may be in the same environment, do not, and neither do those that describe a
// change to a command.
func TestMisspelledVariableWarns(t *testing.T) {
	for name := range strings.FieldsSeq("SERVR ID DATA DEV DEMO HTTP HTTP_TOKEN_FILE HTTP_TLS_CERT HTTP_TLS_KEY NATS NATS_CONFIG MAX_PAYLOAD MAX_CLIENTS " +
		"NATS_URL NATS_CREDS NATS_NKEY NATS_TLSCERT NATS_TLSKEY NATS_TLSCA PEERS RAFT RAFT_ADVERTISE JOIN JOIN_CA NONVOTER RAFT_CERT RAFT_KEY RAFT_CA " +
		"ROUTES JOIN_ROUTES CLUSTER_SECRET ELECTION_TIMEOUT INSECURE MAX_LOG_BYTES RING_EVENTS MAX_WATCHERS WATCH_BUFFER LOG_LEVEL SERVICE_HOST PORT KEY VALUE OP REVISION") {
		t.Setenv("WATCHCAST_"+name, "x")
	}
	var output strings.Builder
	_, code, done := parseSubscriber([]string{"mykey"}, io.Discard, &output)
	if want := "subscriber: unknown environment variable WATCHCAST_SERVR; did you mean WATCHCAST_SERVER?\n"; done || code != cli.OK || output.String() != want {
		t.Errorf("exit code %d, stderr %q; want %q", code, output.String(), want)
	}
}
