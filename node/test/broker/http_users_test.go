package broker_test

import (
	"encoding/base64"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestHTTPUsersWithExternalNATS uses the file in docs/guide/external-nats.md: a user has its keys and
// nothing else, and loses them without a restart.
func TestHTTPUsersWithExternalNATS(t *testing.T) {
	t.Parallel()
	config := clustertest.OnBroker(t, clustertest.ExternalBroker(t))
	config.HTTP, config.HTTPUsersOnly, config.HTTPUsersFile = "127.0.0.1:0", true, clustertest.SampleConfig(t, "http-users.conf")
	n := clustertest.StartReady(t, config)
	do := func(login, request string) clustertest.Response {
		method, path, _ := strings.Cut(request, " ")
		return clustertest.Do(t, method, n.HTTPURL()+path, "v", "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(login)))
	}
	const app, admin = "app:change-this-8", "admin:change-this-7"
	for _, c := range []struct {
		login, request string
		code           int
		says           string
	}{
		{app, "PUT /v1/kv/app.k", http.StatusOK, ""},
		{app, "GET /v1/kv/app.k", http.StatusOK, "v"},
		{app, "PUT /v1/kv/flags.k", http.StatusForbidden, "only under app"},
		{app, "GET /v1/kv/other.k", http.StatusForbidden, ""},
		{app, "PUT /v1/backup", http.StatusForbidden, "--http-users-file"},
		{"app:wrong", "GET /v1/kv/app.k", http.StatusUnauthorized, ""},
		{":", "GET /v1/kv/app.k", http.StatusUnauthorized, ""},
		{admin, "GET /v1/members", http.StatusOK, ""},
	} {
		if got := do(c.login, c.request); got.Code != c.code || !strings.Contains(got.Body, c.says) {
			t.Errorf("%s as %s = %d %s, want %d %s", c.request, c.login, got.Code, got.Body, c.code, c.says)
		}
	}

	watch := clustertest.WatchHTTP(t, strings.Replace(n.HTTPURL(), "//", "//"+app+"@", 1)+"/v1/watch?match=app.>", "")
	if err := os.WriteFile(config.HTTPUsersFile, []byte(`authorization { users = [ {user: new, password: secret} ] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the new user is accepted", func() bool { return do("new:secret", "GET /v1/status").Code == http.StatusOK })
	if got := do(app, "GET /v1/kv/app.k"); got.Code != http.StatusUnauthorized {
		t.Errorf("status for a removed user = %d, want 401", got.Code)
	}
	for open := true; open; {
		var err error
		if _, err, open = watch.Next(); err != nil {
			t.Fatalf("the watch of a removed user is still open: %v", err)
		}
	}
}

func TestBadHTTPUsersFile(t *testing.T) {
	t.Parallel()
	const external = "nats://127.0.0.1:1"
	_, nkey := newNKey(t, nkeys.CreateUser)
	for _, c := range []struct{ url, text, says string }{
		{"", clustertest.OneUser, "list the users in NATSConfig"},
		{external, "", "must list users"},
		{external, `authorization { users = [ {user: app, password: secret}, {nkey: ` + nkey + `} ] }`, "NKeys"},
		{external, clustertest.OneUser + `websocket { listen: "127.0.0.1:8443" }`, "keep only authorization"},
	} {
		config := clustertest.SingleInMemory(t)
		config.NATS, config.NATSURL, config.HTTPUsersFile = "", c.url, clustertest.NATSConfigFile(t, c.text)
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrConfig, "HTTPUsersFile", c.says)
	}
}
