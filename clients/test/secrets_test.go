//go:build clients

package clients_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

const (
	secret      = "marked0secret"
	newlineHint = "the password ends in a newline"
)

// startWithUsers starts a node that accepts only the users shop, with the password "right", and
// file, with "right\n".
func startWithUsers(t *testing.T) *node.Node {
	users := filepath.Join(t.TempDir(), "users.conf")
	writeFile(t, users, `authorization { users = [{ user: shop, password: right }, { user: file, password: "right\n" }] }`)
	return nodetest.Start(t, func(c *node.Config) { c.NATSConfig, c.HTTPUsersOnly = users, true })
}

func checkNoSecret(t *testing.T, what, output string) {
	t.Helper()
	encoded := base64.StdEncoding.EncodeToString([]byte("shop:" + secret))
	if strings.Contains(output, secret) || strings.Contains(output, encoded) {
		t.Errorf("%s reveals the secret:\n%s", what, output)
	}
}

// TestNoOutputContainsASecret passes a secret in every way, malformed or not. It searches the
// errors with their causes and properties, the descriptions of objects, and the log.
func TestNoOutputContainsASecret(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		url, closed := startWithUsers(t).HTTPURL(), freeport.Address(t)
		address := strings.TrimPrefix(url, "http://")
		echo := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			http.Error(w, "rejected "+r.Header.Get("Authorization"), http.StatusUnauthorized)
		}))
		t.Cleanup(echo.Close)

		type attempt struct {
			url, options string
			want         string // in the error of a put
		}
		const hasUser, malformed, brief = "contains a user", "is malformed", `{"timeout": 0.2}`
		attempts := []attempt{
			{url, `{"token": "SECRET"}`, ": 401 "},
			{url, `{"token": "SECRET\nSECRET\n"}`, "several lines"},
			{url, `{"token": "SECRET\rSECRET"}`, "several lines"},
			{url, `{"token": "SECRET\n SECRET"}`, "several lines"},
			{url, `{"token": "SECRET\u0000"}`, "does not allow"},
			{url, `{"token": "“SECRET”"}`, "does not allow"},
			{url, `{"tokn": "SECRET"}`, "tokn"},
			{url, `{"user": "shop", "password": "SECRET"}`, ": 401 "},
			{url, `{"user": "shop", "password": "SECRET\udcff"}`, map[language]string{python: "UTF-8", javascript: ": 401 "}[l]},
			{url, `{"user": "shop:SECRET"}`, ": 401 "},
			{url, `{"headers": {"Authorization": "Bearer SECRET\nSECRET"}}`, "headers"},
			{echo.URL, `{"token": "SECRET"}`, "rejected Bearer ***"},
			{echo.URL, `{"user": "shop", "password": "SECRET"}`, "rejected Basic ***"},
			{"http://shop:SECRET@" + address, brief, hasUser},
			{"http://:SECRET@" + address, brief, hasUser},
			{"http://SECRET@" + address, brief, hasUser},
			{"shop:SECRET@" + address, brief, hasUser},
			{" http:/shop:SECRET@" + address, brief, hasUser},
			{"nats://shop:SECRET@" + address, brief, hasUser},
			{"http://shop:SECRET/x@" + address, brief, hasUser},
			{"http://shop:SECRET#x@" + address, brief, hasUser},
			{"http://shop:[SECRET]@" + address, brief, hasUser},
			{"http://shop:SECRET℀@" + address, brief, hasUser},
			{url + ",http://shop:SECRET@" + address, brief, hasUser},
			{"http://" + closed + "?SECRET@" + address, brief, hasUser},
			{"http://" + closed + "/SECRET@" + address, brief, "http://***@" + address}, // may be a path
			{"http://" + closed + "?token=SECRET", brief, map[language]string{python: closed, javascript: malformed}[l]},
			{"http://shop:SECRET", brief, malformed},
			{"http://shop:SECRET:" + address, brief, malformed},
			{"SECRET", brief, malformed},
		}
		p := start(t, nil, l.script("leaks"))
		for _, a := range attempts {
			line := fmt.Sprintf("[%q, %s]", a.url, a.options)
			fmt.Fprintln(p.stdin, strings.ReplaceAll(line, "SECRET", secret))
			var outputs []string
			if err := json.Unmarshal([]byte(p.line()), &outputs); err != nil {
				t.Fatal(err)
			}
			checkNoSecret(t, line, strings.Join(outputs, "\n"))
			if !strings.Contains(outputs[1], a.want) {
				t.Errorf("%s: the error lacks %q:\n%s", line, a.want, outputs[1])
			}
		}
		p.stdin.Close()
		if err := proctest.Wait(t, p.cmd); err != nil {
			t.Error(err)
		}
		checkNoSecret(t, "the log", p.stderr.String())

		for _, c := range []struct{ url, variable string }{
			{"http://shop:" + secret + ",x@" + address, "WATCHCAST_HTTP_TOKEN_FILE="},
			{url, "WATCHCAST_HTTP_TOKEN_FILE=" + secret},
			{url, "WATCHCAST_HTTP_PASSWORD=" + secret},
		} {
			p := start(t, []string{"WATCHCAST_HTTP_USER=shop", c.variable}, l.mirror(), c.url, "app.>")
			if err := proctest.Wait(t, p.cmd); err == nil {
				t.Errorf("the mirror command succeeded with %v", c)
			}
			checkNoSecret(t, "the mirror command", p.stderr.String())
		}
	})
}

// TestPasswordWithNewline: the password is sent as it is, and a rejection mentions its newline.
func TestPasswordWithNewline(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		url := startWithUsers(t).HTTPURL()
		d := startDriver(t, l, options{"user": "file", "password": "right\n"}, url)
		d.do("put", "a", "")
		for password, want := range map[string]bool{"right\n": true, "right\r\n": true, "wrong": false} {
			d.do("connect", []string{url}, options{"user": "shop", "password": password})
			for _, command := range []string{"get", "mirror"} {
				d.send(command, "a")
				if r := d.receive(); r.Error != "Unauthorized" || strings.Contains(r.Message, newlineHint) != want {
					t.Errorf("%s with the password %q failed with %s: %s", command, password, r.Error, r.Message)
				}
			}
		}
	})
}

// TestAtSignInPath: a proxy's path may contain an @, although a URL must not contain a user.
func TestAtSignInPath(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		url := intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			http.StripPrefix("/@team", node).ServeHTTP(w, r)
		})
		startDriver(t, l, nil, url+"/@team/").do("put", "a", "")
	})
}

// TestSealedValuesAreLoggedOnce: a mirror warns about the first sealed value, whether that is in
// its first state, in a change or in its cache file, and about no others.
func TestSealedValuesAreLoggedOnce(t *testing.T) {
	const sealed, warning = "watchcast-sealed:YWdl", " is sealed"
	eachClient(t, func(t *testing.T, l language) {
		n, s := nodetest.Start(t), newService(t, l)
		want := values{"app.plain": "not " + sealed}
		put(t, n, "app.plain", want["app.plain"])
		early := startDriver(t, l, nil, n.HTTPURL())
		early.do("mirror", "app.>")
		put(t, n, "app.password", sealed)
		early.awaitLog("app.password is sealed")
		early.awaitMatch("watchcast run .*watchcast sync")

		var ops []node.Op
		for i := range 1000 {
			ops = append(ops, node.OpPut(fmt.Sprint("app.", i), []byte(sealed)))
			want[fmt.Sprint("app.", i)] = sealed
		}
		batch(t, n, ops...)
		late := startDriver(t, l, nil, n.HTTPURL())
		late.do("mirror", "app.>")
		late.awaitLog(warning)
		want["app.password"] = sealed + "2"
		put(t, n, "app.password", want["app.password"])
		early.awaitState(want)
		late.awaitState(want)

		s.save("5f0c2a91", 1, want)
		for _, d := range []*driver{early, late, s.startOffline()} {
			d.loggedOnce(warning)
		}
	})
}
