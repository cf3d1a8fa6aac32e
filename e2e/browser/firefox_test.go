package browser

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestFirefox repeats tests in Firefox. To save time, it takes those that depend on streams and
// reconnects, and one per view. None may be parallel, or use chromedp directly.
func TestFirefox(t *testing.T) {
	firefox = startFirefox(t)
	defer func() { firefox = nil }()
	for _, test := range []func(*testing.T){
		TestCrossOriginEventSource, TestEventSourceResumes, TestMirrorInAPage,
		TestPageReconnects, TestPageMissesNoChange, TestChangesCountsWhatItDoesNotShow,
		TestTree, TestConflict, TestCreateAndDelete, TestPageKeepsWhatWasNotEdited, TestRevertFromTheHistory, TestUndoABadImport,
		TestRolloutViewAgreesWithTheCommand, TestPageShowsDeadMember,
	} {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		t.Run(strings.TrimPrefix(filepath.Ext(name), ".Test"), test)
	}
}

// firefox replaces Chromium while TestFirefox runs.
var firefox *bidi

// bidi controls a browser with WebDriver BiDi, because Firefox lacks Chromium's protocol. It sends
// one command at a time.
type bidi struct {
	conn *websocket.Conn
	id   int    // of the last command
	tab  string // the browsing context of the current test
}

type object = map[string]any

// preferences keep Firefox from contacting other hosts, and from starting processes that no test
// needs.
const preferences = `
user_pref("network.dns.disabled", true);
user_pref("network.captive-portal-service.enabled", false);
user_pref("network.connectivity-service.enabled", false);
user_pref("dom.ipc.processPrelaunch.enabled", false);
user_pref("fission.autostart", false);
`

func startFirefox(t *testing.T) *bidi {
	t.Helper()
	const origin = "http://127.0.0.1"
	profile := t.TempDir()
	if err := os.WriteFile(filepath.Join(profile, "user.js"), []byte(preferences), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("firefox-esr", "--headless", "--no-remote", "--profile", profile,
		"--remote-debugging-port=0", "--remote-allow-origins="+origin)
	cmd.Env = append(os.Environ(), "HOME="+profile, "XDG_CONFIG_HOME="+profile) // Firefox hangs if it cannot write there
	process := proctest.StartCombined(t, cmd)
	var server struct {
		Port int `json:"ws_port"`
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute) // on a busy host, the start takes longer than wait.Timeout
	defer cancel()
	for {
		data, err := os.ReadFile(filepath.Join(profile, "WebDriverBiDiServer.json"))
		if err == nil && json.Unmarshal(data, &server) == nil {
			break
		}
		if process.Exited() || !timing.Sleep(ctx, 50*time.Millisecond) {
			t.Fatal("Firefox did not start")
		}
	}
	conn, err := websocket.Dial(fmt.Sprintf("ws://127.0.0.1:%d/session", server.Port), "", origin)
	if err != nil {
		t.Fatal(err)
	}
	b := &bidi{conn: conn}
	if err := b.call(ctx, "session.new", object{"capabilities": object{}}, nil); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // a killed Firefox would leave children that still write to the profile
		defer conn.Close()
		if err := b.call(wait.Bounded(t), "browser.close", object{}, nil); err != nil {
			t.Error(err)
		}
		process.Wait()
	})
	return b
}

// call sends a command, and decodes its result unless that is nil. ctx must have a deadline.
func (b *bidi) call(ctx context.Context, method string, params object, result any) error {
	deadline, _ := ctx.Deadline()
	b.id++
	err := errors.Join(b.conn.SetDeadline(deadline), websocket.JSON.Send(b.conn, object{"id": b.id, "method": method, "params": params}))
	var reply struct {
		ID             int
		Error, Message string
		Result         json.RawMessage
	}
	for err == nil && reply.ID != b.id {
		err = websocket.JSON.Receive(b.conn, &reply)
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", method, err)
	case reply.Error != "":
		return fmt.Errorf("%s: %s: %s", method, reply.Error, reply.Message)
	case result == nil:
		return nil
	}
	return json.Unmarshal(reply.Result, result)
}

// openTab opens a tab for the rest of the test.
func (b *bidi) openTab(t *testing.T, ctx context.Context) {
	t.Helper()
	var tab struct{ Context string }
	if err := b.call(ctx, "browsingContext.create", object{"type": "tab"}, &tab); err != nil {
		t.Fatal(err)
	}
	b.tab = tab.Context
	t.Cleanup(func() {
		if err := b.call(ctx, "browsingContext.close", object{"context": tab.Context}, nil); err != nil {
			t.Error(err)
		}
	})
}

// evaluate decodes the value of a script into v. It awaits a promise.
func (b *bidi) evaluate(ctx context.Context, expression string, v any) error {
	var reply struct {
		Result           struct{ Value string }
		ExceptionDetails *struct{ Text string }
	}
	err := b.call(ctx, "script.evaluate", object{
		"expression":   "Promise.resolve((0, eval)(" + quote(expression) + ")).then(v => JSON.stringify(v ?? null))",
		"awaitPromise": true, "target": object{"context": b.tab},
	}, &reply)
	if err != nil {
		return err
	}
	if reply.ExceptionDetails != nil {
		return errors.New(reply.ExceptionDetails.Text)
	}
	return json.Unmarshal([]byte(reply.Result.Value), v)
}

// click waits until an element is visible, and clicks its center with the mouse.
func (b *bidi) click(ctx context.Context, selector string) error {
	var center string
	err := b.evaluate(ctx, `new Promise(function find(done) {
		const e = document.querySelector(`+quote(selector)+`);
		if (!e?.checkVisibility()) return setTimeout(find, 10, done);
		e.scrollIntoView({ block: "nearest" });
		const { x, y, width, height } = e.getClientRects()[0];
		done(Math.floor(x + width / 2) + " " + Math.floor(y + height / 2));
	})`, &center)
	var x, y int
	if err == nil {
		_, err = fmt.Sscan(center, &x, &y)
	}
	if err != nil {
		return fmt.Errorf("wait for %s: %w", selector, err)
	}
	mouse := object{"type": "pointer", "id": "mouse", "actions": []object{
		{"type": "pointerMove", "x": x, "y": y}, {"type": "pointerDown", "button": 0}, {"type": "pointerUp", "button": 0},
	}}
	return b.call(ctx, "input.performActions", object{"context": b.tab, "actions": []object{mouse}}, nil)
}
