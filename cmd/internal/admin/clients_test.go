package admin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestClientsAndTopExitCodes: only a complete listing can mean that nobody watches a key.
func TestClientsAndTopExitCodes(t *testing.T) {
	t.Parallel()
	responding := func(status int, body string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			io.WriteString(w, body)
		}))
		t.Cleanup(s.Close)
		return s.URL
	}
	n := nodetest.Start(t)
	if _, err := n.Put(t.Context(), "app.db.host", []byte("db1")); err != nil {
		t.Fatal(err)
	}
	w, err := n.Watch(t.Context(), "app.>")
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	const fleet = `{"omitted":3,"undercounted":["n2"],"clients":[{"node":"*","via":"NATS","name":"api on *","hosts":600,"connections":601,
		"requests_per_second":2,"bytes_in_per_second":3,"bytes_out_per_second":4,"waiting_bytes":5,"watches":9,"patterns":[{"match":"a","watches":7}]}]}`
	const loops = `{"clients":[],"omitted_loops":4,"loops":[{"node":"n1","address":"10.0.0.1","user":"shop","name":"cart","match":"shop.>","loops":2,
		"last_request_seconds":75,"state":"behind","lag_seconds":61.52},{"node":"n2","library":"c 3.4","match":"k","loops":1,"state":"reset"}]}`
	var commands sync.WaitGroup // so that the samples overlap
	for _, c := range []struct {
		url, args string
		code      int
		want      string
	}{
		{n.HTTPURL(), "clients", cli.OK, "HTTP 127.0.0.1 - watchcast on "},
		{n.HTTPURL(), "clients app --json", cli.OK, `"patterns":[{"match":"app.>","watches":1}]`},
		{n.HTTPURL(), "clients other", cli.NotFound, `no connected client watches "other", but applications may still read`},
		{n.HTTPURL(), "clients app.", cli.Usage, "write 'app.>'"},
		{n.HTTPURL(), "clients ", cli.Usage, "empty"},
		{responding(200, fleet), "clients", cli.OK, "* NATS 600 hosts - api on * 601 2.0 3 B 4 B 5 B a (7), 2 more and 3 more; --json"},
		{responding(200, fleet), "clients", cli.OK, "rates of short connections are too low"},
		{responding(200, `{"clients":[],"missing":[{"node":"n3","reason":"no response"}]}`), "clients k", cli.Failed, "n3 may be missing: no response"},
		{responding(200, loops), "clients", cli.OK, "n1 10.0.0.1 shop cart 1m15s ago 1m1.5s shop.> (2) n2 - - c 3.4 0s ago reset k and 4 more follow loops"},
		{responding(200, `{}`), "clients k", cli.Failed, "unexpected response"},
		{responding(200, `{"clients":[null]}`), "clients k", cli.Failed, "unexpected response"},
		{responding(429, `{"error":"busy"}`), "clients k", cli.Failed, "busy"},
		{responding(404, ""), "clients k", cli.Failed, "full API"},
		{n.HTTPURL(), "clients a/b", cli.NotFound, "only dots separate"},
		{n.HTTPURL(), "top nothing", cli.OK, "listed one level up"},
		{n.HTTPURL(), "top", cli.OK, "app.> 1 214 B"},
		{n.HTTPURL(), "top app", cli.OK, "app.db.> 1 214 B"},
		{n.HTTPURL(), "top app.", cli.OK, "(total) 1 214 B"},
		{n.HTTPURL(), "top app.db.> --json", cli.OK, `{"match":"app.db.host","keys":1,"bytes":214,`},
		{n.HTTPURL(), "top app.*", cli.Usage, "not a prefix"},
		{responding(200, `{}`), "top", cli.Failed, "unexpected response"},
	} {
		commands.Go(func() {
			var out strings.Builder
			args := append(strings.Split(c.args, " "), "--http", c.url)
			code := Program("watchcast").Command(args[0])(t.Context(), args[1:], &out, &out)
			if code != c.code || !strings.Contains(strings.Join(strings.Fields(out.String()), " "), c.want) {
				t.Errorf("%s: exit code %d, output %q; want %d and %q", c.args, code, &out, c.code, c.want)
			}
		})
	}
	commands.Wait()
}
