package access_test

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/admin/localtoken"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const onlyNKey = `authorization { users = [{nkey: UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4}] }`

// localToken returns the Authorization header that commands on a node's host send.
func localToken(t *testing.T, n *node.Node) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(clustertest.ConfigOf(n).DataDir, localtoken.Name))
	var stored struct{ Token string }
	if err != nil || json.Unmarshal(data, &stored) != nil {
		t.Fatalf("the local token cannot be read: %v", err)
	}
	return "Bearer " + stored.Token
}

// externalNATS starts a NATS server, and returns its address.
func externalNATS(t *testing.T, o server.Options) string {
	t.Helper()
	o.Host, o.Port, o.NoLog, o.NoSigs = "127.0.0.1", -1, true, true
	s, err := server.NewServer(&o)
	if err != nil {
		t.Fatal(err)
	}
	go s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(wait.Timeout) {
		t.Fatal("the NATS server is not ready")
	}
	return s.Addr().String()
}

func TestUsersSufficeForRemoteHTTP(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	c.HTTP, c.NATSConfig = "0.0.0.0:0", clustertest.NATSConfigFile(t, clustertest.OneUser)
	if got := clustertest.Do(t, "GET", clustertest.StartReady(t, c).HTTPURL()+"/v1/kv", ""); got.Code != http.StatusUnauthorized {
		t.Errorf("without a login: %d %.100s; want 401", got.Code, got.Body)
	}
}

func TestAnyLoginClosesHTTP(t *testing.T) {
	t.Parallel()
	file := func(text string) string { return clustertest.NATSConfigFile(t, text) }
	const user, token = "a user and password", "--http-token-file"
	for name, c := range map[string]struct {
		config node.Config
		remedy string
	}{
		"a password":          {node.Config{NATSConfig: file(clustertest.OneUser)}, user},
		"despite Insecure":    {node.Config{NATSConfig: file(clustertest.OneUser), Insecure: true}, user},
		"an NKey":             {node.Config{NATSConfig: file(onlyNKey)}, token},
		"client certificates": {node.Config{NATSConfig: file(clustertest.TLSBlock(clustertest.NewAuthority(t).Issue(), true))}, token},
		"HTTP users":          {node.Config{NATSURL: externalNATS(t, server.Options{}), HTTPUsersFile: file(clustertest.OneUser)}, user},
		"external password":   {node.Config{NATSURL: "nats://a:b@" + externalNATS(t, server.Options{Username: "a", Password: "b"})}, token},
		"external token":      {node.Config{NATSURL: "nats://t@" + externalNATS(t, server.Options{Authorization: "t"})}, token},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.config.DataDir, c.config.HTTP, c.config.Logger = t.TempDir(), "127.0.0.1:0", wait.Logger(t)
			if c.config.NATSURL == "" {
				c.config.NATS = "127.0.0.1:0"
			}
			n := clustertest.StartReady(t, c.config)
			if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv", ""); got.Code != http.StatusUnauthorized || !strings.Contains(got.Body, c.remedy) {
				t.Errorf("without a login: %d %s; want 401 with %q", got.Code, got.Body, c.remedy)
			}
			if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv", "", "Authorization", localToken(t, n)); got.Code != http.StatusOK {
				t.Errorf("with the local token: %d %s", got.Code, got.Body)
			}
		})
	}
}

// TestFirstUserClosesHTTP: a reload adds a user who cannot even log in over HTTP. That also ends an
// anonymous watch.
func TestFirstUserClosesHTTP(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	c.HTTP, c.NATSConfig = "127.0.0.1:0", clustertest.NATSConfigFile(t, clustertest.TLSBlock(clustertest.NewAuthority(t).Issue(), false))
	n := clustertest.StartReady(t, c)
	watch := clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", "")
	before, err := os.ReadFile(c.NATSConfig)
	if err == nil {
		err = os.Rename(clustertest.NATSConfigFile(t, string(before)+"\n"+onlyNKey), c.NATSConfig)
	}
	if err != nil {
		t.Fatal(err)
	}
	for open := true; open; {
		if _, err, open = watch.Next(); err != nil {
			t.Fatal("the watch has not ended:", err)
		}
	}
	if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv", ""); got.Code != http.StatusUnauthorized {
		t.Errorf("without a login: %d %s", got.Code, got.Body)
	}
	if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv", "", "Authorization", localToken(t, n)); got.Code != http.StatusOK {
		t.Errorf("with the local token: %d %s", got.Code, got.Body)
	}
}

// TestLocalTokenEndsWithItsNode: whoever got the token while the node was down cannot use it, and a
// file that was opened to the group is closed again.
func TestLocalTokenEndsWithItsNode(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	c.HTTP, c.NATSConfig = "127.0.0.1:0", clustertest.NATSConfigFile(t, clustertest.OneUser)
	n := clustertest.StartReady(t, c)
	old, file := localToken(t, n), filepath.Join(c.DataDir, localtoken.Name)
	clustertest.Stop(t, n)
	if err := os.Chmod(file, 0o660); err != nil {
		t.Fatal(err)
	}
	n = clustertest.StartReady(t, c)
	if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv", "", "Authorization", old); got.Code != http.StatusUnauthorized {
		t.Errorf("with the token of the last run: %d %s", got.Code, got.Body)
	}
	info, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode != 0o600 && runtime.GOOS != "windows" {
		t.Errorf("the mode of the token is %o", mode)
	}
}
