//go:build clients

package clients_test

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestMirror: a mirror begins with the keys that exist, and follows each change, whatever bytes are
// in keys and values.
func TestMirror(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.color", "blue")
		put(t, n, "other", "1")
		p := start(t, nil, l.mirror(), n.HTTPURL(), "app.>")
		want := state{"app.color": "blue"}
		p.expect(want)
		for _, change := range []struct {
			key, value string
			shown      string // the key as JSON has it, if it is not text
			as         any    // the value, if it is not text
		}{
			{key: "app.color", value: "Größe 😀\n\x00"},
			{key: "app.color", value: ""},
			{key: "app.image", value: "\xff\x00a", as: map[string]any{"base64": "/wBh"}},
			{key: "app.image", value: "\xef\xbb\xbf\xfe", as: map[string]any{"base64": "77u//g=="}},
			{key: "app.50% off/a b?#", value: "1"},
			{key: "app.%20", value: "2"},
			{key: "app. ", value: "3"},
			{key: "app..\u009b\u00a0é", value: "4"},
			{key: "app.__proto__", value: "5"},
		} {
			put(t, n, change.key, change.value)
			want[change.key] = change.value
			if change.as != nil {
				want[change.key] = change.as
			}
			p.expect(want)
		}
		for key := range want {
			if _, err := n.Delete(t.Context(), key); err != nil {
				t.Fatal(err)
			}
			delete(want, key)
			p.expect(want)
		}
		put(t, n, "app.\xc3\xff\xc3\xa9", "6") // only the last two bytes are UTF-8
		if got, want := strings.ReplaceAll(p.line(), `\u00e9`, "é"), `{"app.\udcc3\udcffé":"6"}`; strings.ReplaceAll(got, " ", "") != want {
			t.Errorf("printed %s; want %s", got, want)
		}
	})
}

// TestMirrorFile: a new file is private, an existing one keeps its mode, and no match changes
// neither.
func TestMirrorFile(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, dir := nodetest.Start(t), t.TempDir()
		file := filepath.Join(dir, "app.json")
		expect := func(value string, mode os.FileMode) {
			t.Helper()
			wait.Eventually(t, "the file holds "+value, func() bool {
				text, _ := os.ReadFile(file)
				return strings.Contains(string(text), value)
			})
			if info, err := os.Stat(file); err != nil || info.Mode() != mode {
				t.Fatalf("the file is %v, %v; want the mode %v", info, err, mode)
			}
		}
		put(t, n, "app.a", "first")
		p := start(t, nil, l.mirror(), n.HTTPURL(), "app.>", file)
		expect("first", 0o600)
		for _, mode := range []os.FileMode{0o640, 0o400, 0o644} {
			if err := os.Chmod(file, mode); err != nil {
				t.Fatal(err)
			}
			put(t, n, "app.a", mode.String())
			expect(mode.String(), mode)
		}

		before := readFile(t, file)
		start(t, nil, l.mirror(), n.HTTPURL(), "apq.>", file).awaitLog("stays unchanged")
		start(t, nil, l.mirror(), n.HTTPURL(), "apq.>", file+".other").awaitLog("stays unchanged")
		batch(t, n, node.OpDelete("app.a"))
		p.awaitLog("stays unchanged")
		if files, _ := os.ReadDir(dir); len(files) != 1 || readFile(t, file) != before {
			t.Errorf("the directory holds %v, and the file %q; want only the file with %q", files, readFile(t, file), before)
		}
		put(t, n, "app.b", "again")
		expect("again", 0o644)
	})
}

// TestMirrorTakesWholeBatches: nobody sees a part of a batch, even if it arrives in many pieces.
func TestMirrorTakesWholeBatches(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		p := start(t, nil, l.mirror(), n.HTTPURL(), "app.>")
		want := state{}
		p.expect(want)
		var ops []node.Op
		for i := range 128 {
			key, value := fmt.Sprint("app.", i), strings.Repeat("x", 8000)
			want[key], ops = value, append(ops, node.OpPut(key, []byte(value)))
		}
		batch(t, n, ops...)
		p.expect(want)
		batch(t, n, node.OpPut("app.0", []byte("new")), node.OpDelete("app.1"))
		want["app.0"] = "new"
		delete(want, "app.1")
		p.expect(want)
	})
}

// TestMirrorReturns: a mirror that was disconnected continues after its last event, at another
// node.
func TestMirrorReturns(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		batch(t, n, node.OpPut("app.a", nil), node.OpPut("app.b", nil))
		first, second := newGate(t, n), newGate(t, n)
		p := start(t, nil, l.mirror(), first.URL+","+second.URL, "app.>")
		p.expect(state{"app.a": "", "app.b": ""})
		second.cut()
		first.cut()
		batch(t, n, node.OpPut("app.a", []byte("1")), node.OpDelete("app.b"))
		second.open(t, n)
		p.expect(state{"app.a": "1"})
		if second.position.Load() == "" {
			t.Error("the mirror came back without its last event id")
		}
	})
}

// TestMirrorOfRestartedNode: a mirror comes back to a node that was restarted.
func TestMirrorOfRestartedNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		dir := t.TempDir()
		onDisk := func(c *node.Config) { c.InMemory, c.DataDir = false, dir }
		n := nodetest.Start(t, onDisk)
		put(t, n, "app.a", "1")
		g := newGate(t, n)
		p := start(t, nil, l.mirror(), g.URL, "app.>")
		p.expect(state{"app.a": "1"})
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		n = nodetest.Start(t, onDisk)
		batch(t, n, node.OpPut("app.b", []byte("2")), node.OpDelete("app.a"))
		g.open(t, n)
		p.expect(state{"app.b": "2"})
	})
}

// TestMirrorOfReplacedState: a mirror becomes equal to the new state, without a step in between,
// when it was away for too long, and when a backup is restored.
func TestMirrorOfReplacedState(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t, func(c *node.Config) { c.Ring = fanout.RingOptions{Slots: 16} })
		batch(t, n, node.OpPut("app.a", nil), node.OpPut("app.b", nil))
		var backup bytes.Buffer
		if _, err := n.Backup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		g := newGate(t, n)
		p := start(t, nil, l.mirror(), g.URL, "app.>")
		p.expect(state{"app.a": "", "app.b": ""})
		g.cut()
		batch(t, n, node.OpPut("app.c", nil), node.OpDelete("app.b"))
		for i := range 100 {
			put(t, n, "app.a", fmt.Sprint(i))
		}
		g.open(t, n)
		p.expect(state{"app.a": "99", "app.c": ""})
		if _, err := n.Restore(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		p.expect(state{"app.a": "", "app.b": ""})
		put(t, n, "app.a", "new")
		p.expect(state{"app.a": "new", "app.b": ""})
	})
}

// TestMirrorOfAnotherCluster: while another cluster lacks most of the keys, perhaps because a node
// was started with the wrong data directory, a mirror shows none of that cluster's keys and is stale.
func TestMirrorOfAnotherCluster(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, other := nodetest.Start(t), nodetest.Start(t)
		batch(t, n, node.OpPut("a", nil), node.OpPut("b", nil), node.OpPut("c", nil), node.OpPut("d", nil))
		put(t, other, "a", "1")
		g := newGate(t, n)
		d := startDriver(t, l, nil, g.URL)
		d.do("mirror", ">")
		g.cut()
		g.open(t, other)
		for range 2 {
			before := g.watches.Load()
			wait.Eventually(t, "the mirror has refused the other cluster", func() bool { return g.watches.Load() > before+1 })
			d.awaitStale("another cluster")
			if got, want := result[mirrored](d, "peek").Values, (values{"a": "", "b": "", "c": "", "d": ""}); !maps.Equal(got, want) {
				t.Fatalf("the mirror shows %v, want %v", got, want)
			}
			put(t, other, "a", "2")
		}
		d.do("wait", write(t, other, "b", "3").Revision) // now it has half of the keys
		d.awaitState(values{"a": "2", "b": "3"})
	})
}

// TestMirrorPrefersItsOwnCluster: one node with the wrong data directory changes nothing while
// another has the keys.
func TestMirrorPrefersItsOwnCluster(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, wrong := nodetest.Start(t), nodetest.Start(t)
		batch(t, n, node.OpPut("app.a", nil), node.OpPut("app.b", nil))
		put(t, wrong, "app.c", "")
		g := newGate(t, n)
		p := start(t, nil, l.mirror(), g.URL+","+wrong.HTTPURL()+","+n.HTTPURL(), "app.>")
		p.expect(state{"app.a": "", "app.b": ""})
		g.cut()
		put(t, n, "app.a", "1")
		p.expect(state{"app.a": "1", "app.b": ""})
	})
}

// TestMirrorLeavesNodeWithoutLeader: a node without a leader may lack changes, so a mirror takes
// what it has, and uses another node.
func TestMirrorLeavesNodeWithoutLeader(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		leaderless, other := newGate(t, n), newGate(t, n)
		leaderless.before = "event: stale\ndata: {\"error\":\"no leader\"}\n\n"
		put(t, n, "app.a", "1")
		p := start(t, nil, l.mirror(), leaderless.URL+","+other.URL, "app.>")
		p.expect(state{"app.a": "1"})
		other.await(t)
		leaderless.flow.Lock()
		defer leaderless.flow.Unlock()
		put(t, n, "app.a", "2")
		p.expect(state{"app.a": "2"})
	})
}

// TestMirrorWithoutLeader: while the only node that a mirror knows has no leader, the mirror says
// so.
func TestMirrorWithoutLeader(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		nodes := clusterWith(t, "app.a", "1")
		p := start(t, nil, l.script("ask"), nodes[0].HTTPURL(), "60000")
		ask(t, p, "", "1 at ")
		for _, n := range nodes[1:] {
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
		}
		ask(t, p, "", fmt.Sprintf("1 at %d, stale: ", nodes[0].Revision()))
	})
}

// TestSlowMirror: a mirror on a slow connection, which has lost changes, reads everything again.
func TestSlowMirror(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.gone", "")
		g := newGate(t, n)
		p := start(t, nil, l.mirror(), g.URL, "app.>")
		p.expect(state{"app.gone": ""})
		g.flow.Lock()
		if _, err := n.Delete(t.Context(), "app.gone"); err != nil {
			t.Fatal(err)
		}
		value := bytes.Repeat([]byte("x"), 1<<20-8<<10)
		for range 64 { // more than the buffers of the connections take
			put(t, n, "app.long", string(value))
		}
		for i := range 2000 {
			put(t, n, "app.last", fmt.Sprint(i))
		}
		g.flow.Unlock()
		for {
			s := p.state()
			if _, there := s["app.gone"]; !there && s["app.last"] == "1999" {
				break
			}
		}
		if g.watches.Load() < 2 {
			t.Error("the mirror has lost nothing")
		}
	})
}

// TestMirrorOfSilentNode: a mirror looks for another connection if nothing arrives on the one that
// it has.
func TestMirrorOfSilentNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		silent, other := newGate(t, n), newGate(t, n)
		silent.silence = "0.5"
		p := start(t, nil, l.mirror(), silent.URL+","+other.URL, "app.>")
		p.expect(state{})
		silent.flow.Lock()
		defer silent.flow.Unlock()
		put(t, n, "app.a", "1")
		p.expect(state{"app.a": "1"})
	})
}

// TestMirrorOfPrefixWarns: a mirror takes a pattern, which is easily mistaken for a prefix.
func TestMirrorOfPrefixWarns(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		batch(t, n, node.OpPut("app.a", nil), node.OpPut("db", nil), node.OpPut("db.a", nil))
		url := n.HTTPURL()
		if l == golang {
			url = n.NATSURL()
		}
		d := startDriver(t, l, nil, url)
		d.do("report", "db", "status", "")
		d.do("report", "missing", "status", "")
		wait.Eventually(t, "the mirror warns, or opens within the second that its check may take", func() bool {
			began := time.Now()
			d.do("report", "app", "status", "")
			return time.Since(began) < time.Second || strings.Contains(d.stderr.String(), "no key is named")
		})
		d.awaitLog("app.>")
		if log := d.stderr.String(); strings.Contains(log, "db.>") || strings.Contains(log, "missing.>") {
			t.Errorf("log = %q, want only a warning about app", log)
		}
	}, golang, python, javascript)
}

// ask sends a command to testdata/ask until the answer begins as wanted.
func ask(t *testing.T, p *program, command, want string) {
	t.Helper()
	for t.Context().Err() == nil {
		fmt.Fprintln(p.stdin, command)
		if said := p.line(); strings.HasPrefix(said, want) {
			return
		}
	}
}

// TestMirrorSaysHowCurrentItIs: a program reads the state from memory, with its revision and the
// reason why it may be out of date, and closes the mirror.
func TestMirrorSaysHowCurrentItIs(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "1")
		g := newGate(t, n)
		p := start(t, nil, l.script("ask"), g.URL, "60000")
		ask(t, p, "", fmt.Sprintf("1 at %d, current", n.Revision()))
		g.cut()
		put(t, n, "app.a", "2")
		ask(t, p, "", fmt.Sprintf("1 at %d, stale: %s: 503 ", n.Revision()-1, g.URL))
		g.open(t, n)
		ask(t, p, "", fmt.Sprintf("2 at %d, current", n.Revision()))
		ask(t, p, "close", fmt.Sprintf("2 at %d, stale: closed", n.Revision()))
		if said := p.line(); said != "no more changes" {
			t.Errorf("printed %q", said)
		}
		g.Close() // returns when the mirror has disconnected
		p.stdin.Close()
		if err := proctest.Wait(t, p.cmd); err != nil {
			t.Error(err)
		}
		for _, want := range []string{"app.> is perhaps out of date: " + g.URL + ": 503 the gate is closed", "app.> is current again"} {
			if n := strings.Count(p.stderr.String(), want); n != 1 {
				t.Errorf("%d times %q on standard error:\n%s", n, want, &p.stderr)
			}
		}
	})
}

// TestMirrorWithoutNode: a program that waits in vain for a complete mirror gets an error with the
// reason.
func TestMirrorWithoutNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		g := newGate(t, nodetest.Start(t))
		g.cut()
		p := start(t, nil, l.script("ask"), g.URL, "1000")
		want := "app.> is not complete after "
		if err := proctest.Wait(t, p.cmd); err == nil || !strings.Contains(p.stderr.String(), want) || !strings.Contains(p.stderr.String(), "s: "+g.URL+": 503 the gate is closed") {
			t.Errorf("%v; on standard error:\n%s", err, &p.stderr)
		}
	})
}

// TestMirrorWithToken: a mirror shows its token, and checks the certificate of the node. If the
// node refuses it, it says why.
func TestMirrorWithToken(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		dir := t.TempDir()
		save := func(name string, text []byte) string {
			t.Helper()
			file := filepath.Join(dir, name)
			if err := os.WriteFile(file, text, 0o600); err != nil {
				t.Fatal(err)
			}
			return file
		}
		cert, key := certificate(t)
		token, ca := save("token", []byte("a-token-of-this-test\nanother-token-of-it\n")), save("cert.pem", cert)
		n := nodetest.Start(t, func(c *node.Config) {
			c.HTTPTLS = node.HTTPTLS{Cert: ca, Key: save("key.pem", key)}
			c.HTTPTokenFile = token
		})
		trust := []string{"SSL_CERT_FILE=" + ca, "NODE_EXTRA_CA_CERTS=" + ca}
		start(t, append(trust, "WATCHCAST_HTTP_TOKEN_FILE="+token), l.mirror(), n.HTTPURL(), "app.>").expect(state{})
		p := start(t, trust, l.mirror(), n.HTTPURL(), "app.>")
		if err := proctest.Wait(t, p.cmd); err == nil || !strings.Contains(p.stderr.String(), ": 401 ") {
			t.Errorf("without a token: %v; on standard error:\n%s", err, &p.stderr)
		}
	})
}

// TestMirrorOfUser: a mirror logs in as a user of the cluster, who needs no more rights than to
// read its keys.
func TestMirrorOfUser(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		users := filepath.Join(t.TempDir(), "users.conf")
		text := `authorization { users = [{ user: "shop", password: "geheim: ü", permissions: { publish: ["kv.list.app", "kv.list.app.>"], subscribe: "watch.app.>" } }] }`
		if err := os.WriteFile(users, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users })
		put(t, n, "app.a", "1")
		env := []string{"WATCHCAST_HTTP_USER=shop", "WATCHCAST_HTTP_PASSWORD=geheim: ü"}
		start(t, env, l.mirror(), n.HTTPURL(), "app.>").expect(state{"app.a": "1"})
	})
}

// TestBusyLoop: a loop that never pauses gets the changes of several revisions at once, too.
func TestBusyLoop(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	p := start(t, nil, javascript.script("busy"), n.HTTPURL())
	p.line()
	const puts = 500
	for i := range puts {
		put(t, n, "app.n", fmt.Sprint(i))
	}
	put(t, n, "app.n", "last")
	if rounds, err := strconv.Atoi(p.line()); err != nil || rounds > puts/2 {
		t.Errorf("the loop ran %d times for %d changes (%v); want at most half as often", rounds, puts, err)
	}
}

// certificate returns a certificate for 127.0.0.1, which is its own CA, and its key.
func certificate(t *testing.T) (cert, key []byte) {
	t.Helper()
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	own := server.TLS.Certificates[0]
	der, err := x509.MarshalPKCS8PrivateKey(own.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: own.Certificate[0]}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// TestStreamInAnyPieces: a proxy may split the stream anywhere, also within a character or between
// the two newlines that end an event.
func TestStreamInAnyPieces(t *testing.T) {
	const stream = `data: {"op":"put","key":"a","value":"😀","revision":2}` + "\n\n: nothing new\n\n" +
		`data: {"op":"put","key":"b","value":"","revision":3}` + "\n\n" +
		`data: {"op":"put","key":"c","value":"\n\n","revision":4}` + "\nid: 4-5f0c2a91\n\n"
	each(t, func(t *testing.T, l language) {
		n, d := nodetest.Start(t), launchDriver(t, l, nil)
		for _, size := range []int{1, 2, 3, 7, len(stream)} {
			d.do("connect", []string{intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
				for piece := range slices.Chunk([]byte(stream), size) {
					w.Write(piece)
					w.(http.Flusher).Flush()
				}
				<-r.Context().Done()
			})}, options{})
			d.do("mirror", ">")
			if got, want := result[mirrored](d, "peek").Values, (values{"a": "😀", "b": "", "c": "\n\n"}); !maps.Equal(got, want) {
				t.Errorf("with pieces of %d bytes, the mirror holds %q, want %q", size, got, want)
			}
			d.do("close")
		}
	})
}

// TestChunksInAnyPieces: Python decodes HTTP's chunks itself.
func TestChunksInAnyPieces(t *testing.T) {
	run(t, ".", []string{"env", "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=../python"}, python.script("chunks")...)
}

// TestRevisionsThatArriveTogether: a mirror takes them in one step, but still names a key that has
// changed back, and waits for the rest of a batch.
func TestRevisionsThatArriveTogether(t *testing.T) {
	put := func(key, value string, revision int) string {
		return fmt.Sprintf(`data: {"op":"put","key":%q,"value":%q,"revision":%d}`+"\n", key, value, revision)
	}
	id := func(revision int) string { return fmt.Sprintf("id: %d-5f0c2a91\n\n", revision) }
	each(t, func(t *testing.T, l language) {
		writes := make(chan string, 1)
		d := startDriver(t, l, nil, intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			w.Header().Set("Watch-Silence", "3600")
			for {
				select {
				case text := <-writes:
					w.Write([]byte(text))
					w.(http.Flusher).Flush()
				case <-r.Context().Done():
					return
				}
			}
		}))
		writes <- put("a", "1", 2) + "\n" + id(2)
		d.do("mirror", ">")
		d.yields("a")
		writes <- put("a", "2", 3) + id(3) + put("a", "1", 4) + id(4) + put("b", "1", 5) + "\n" + id(5) + put("c", "1", 6) + "\n"
		d.yields("a", "b")
		d.shows(values{"a": "1", "b": "1"}, "")
		writes <- put("d", "1", 6) + "\n" + id(6) + put("b", "2", 7) + "id: 7-5f0c2a91\n:caught-up: 3600\n\n"
		d.awaitState(values{"a": "1", "b": "2", "c": "1", "d": "1"})
	})
}
