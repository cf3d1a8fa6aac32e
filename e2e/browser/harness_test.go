package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// chromium is the browser that all tests share. Each test has its own profile.
var chromium context.Context

func TestMain(m *testing.M) {
	ctx, end := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox)...)
	var stop context.CancelFunc
	chromium, stop = chromedp.NewContext(ctx)
	if err := chromedp.Do(chromium); err != nil {
		fmt.Fprintln(os.Stderr, "cannot start Chromium:", err)
		os.Exit(1)
	}
	code := m.Run()
	stop()
	end()
	os.Exit(code)
}

// open starts a node, and opens its page.
func open(t *testing.T) (*node.Node, context.Context) {
	t.Helper()
	n := start(t, "127.0.0.1:0")
	return n, browse(t, n.HTTPURL())
}

// browse opens the page of a node, and waits until the page is connected.
func browse(t *testing.T, url string) context.Context {
	t.Helper()
	ctx := openTab(t, url)
	await(t, ctx, "it is connected", `document.querySelector("#state").dataset.state === "good"`)
	return ctx
}

// openTab opens a URL in a new tab, which the context stands for.
func openTab(t *testing.T, url string) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(chromium, 2*time.Minute)
	t.Cleanup(cancel)
	if firefox != nil {
		firefox.openTab(t, ctx)
	} else {
		ctx, cancel = chromedp.NewContext(ctx, chromedp.WithNewBrowserContext())
		t.Cleanup(cancel)
	}
	do(t, ctx, resize(1920, 1080), navigate(url))
	return ctx
}

func start(t *testing.T, http string) *node.Node {
	t.Helper()
	return nodetest.Start(t, func(c *node.Config) { c.HTTP = http })
}

// step is something that a user does. Those from navigate, resize and click work in both browsers,
// and chromedp's only in Chromium.
type step = chromedp.Action[chromedp.Void]

func do(t *testing.T, ctx context.Context, steps ...step) {
	t.Helper()
	var err error
	if firefox != nil {
		_, err = chromedp.Steps(steps...)(ctx, nil)
	} else {
		err = chromedp.Do(ctx, steps...)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func either(inChromium step, inFirefox func(context.Context) error) step {
	if firefox == nil {
		return inChromium
	}
	return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error { return inFirefox(ctx) })
}

func navigate(url string) step {
	return either(chromedp.Navigate(url), func(ctx context.Context) error {
		return firefox.call(ctx, "browsingContext.navigate", object{"context": firefox.tab, "url": url, "wait": "complete"}, nil)
	})
}

func resize(width, height int64) step {
	return either(chromedp.EmulateViewport(width, height), func(ctx context.Context) error {
		size := object{"width": width, "height": height}
		return firefox.call(ctx, "browsingContext.setViewport", object{"context": firefox.tab, "viewport": size}, nil)
	})
}

func click(selector string) step {
	return either(chromedp.Click(selector), func(ctx context.Context) error { return firefox.click(ctx, selector) })
}

// ask returns the value of a JavaScript expression in the page.
func ask[T any](t *testing.T, ctx context.Context, expression string) (v T) {
	t.Helper()
	var err error
	if firefox != nil {
		err = firefox.evaluate(ctx, expression, &v)
	} else {
		v, err = chromedp.Run(ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	}
	if err != nil {
		t.Fatalf("%s: %v", expression, err)
	}
	return v
}

// await waits until a JavaScript expression in the page is true.
func await(t *testing.T, ctx context.Context, what, expression string) {
	t.Helper()
	holds := false
	defer func() {
		if !holds {
			t.Logf("the page shows:\n%s", ask[string](t, ctx, "document.body.innerText"))
		}
	}()
	wait.Eventually(t, what, func() bool {
		holds = ask[bool](t, ctx, "Boolean("+expression+")")
		return holds
	})
}

// quote returns a string as a JavaScript literal.
func quote(text string) string {
	quoted, err := json.Marshal(text)
	if err != nil {
		panic(err) // encoding a string cannot fail
	}
	return string(quoted)
}

// fill replaces the content of a field by typing.
func fill(t *testing.T, ctx context.Context, field, text string) {
	t.Helper()
	ask[bool](t, ctx, fmt.Sprintf(`(() => {
		const field = document.querySelector(%s);
		field.value = %s;
		return field.dispatchEvent(new Event("input", { bubbles: true }));
	})()`, quote(field), quote(text)))
}

// visit opens a URL fragment, which starts with #.
func visit(t *testing.T, ctx context.Context, address string) {
	t.Helper()
	ask[string](t, ctx, `location.hash = `+quote(address))
}

// sure responds to the UI's confirmation dialog, which must contain this text.
func sure(t *testing.T, ctx context.Context, about string, yes bool) {
	t.Helper()
	await(t, ctx, "it asks about "+about, `document.querySelector("#sure").open && document.querySelector("#detail").textContent === `+quote(about))
	button := "#no"
	if yes {
		button = "#yes"
	}
	do(t, ctx, click(button))
}

// answers waits for the UI's message about a key.
func answers(t *testing.T, ctx context.Context, want string) {
	t.Helper()
	await(t, ctx, "it answers: "+want, `document.querySelector("#answer").textContent.includes(`+quote(want)+`)`)
}

// link is a reverse proxy in front of a node.
type link struct {
	*httptest.Server
	down sync.RWMutex // holds back new requests
}

func startLink(t *testing.T, n *node.Node) *link {
	t.Helper()
	target, err := url.Parse(n.HTTPURL())
	if err != nil {
		t.Fatal(err)
	}
	l, proxy := new(link), httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorLog = log.New(t.Output(), "", 0)
	l.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		l.awaitUp()
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(func() {
		l.Config.Close() // ends the watches, for which the next call would wait
		l.Close()
	})
	return l
}

func (l *link) awaitUp() {
	l.down.RLock()
	defer l.down.RUnlock()
}

// interrupt closes all connections, and passes on no request until during has returned.
func (l *link) interrupt(during func()) {
	l.down.Lock()
	defer l.down.Unlock()
	l.CloseClientConnections()
	during()
}
