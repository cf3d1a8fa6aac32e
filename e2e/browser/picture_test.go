package browser

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/node"
)

// picture makes the picture for the manual:
//
//	PICTURE=$PWD/docs/page.png go test -C e2e/browser -run TestChanges$ .
func picture(t *testing.T, n *node.Node, ctx context.Context, path string) {
	t.Helper()
	put := func(key, value string) {
		t.Helper()
		if _, err := n.Put(ctx, key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	for _, key := range []string{"app.color", "other"} { // of the test
		if _, err := n.Delete(ctx, key); err != nil {
			t.Fatal(err)
		}
	}
	services := []string{"catalog", "checkout", "payments", "search"}
	for i, service := range services {
		put("config."+service+".database", `{"host":"`+service+`-db.internal","port":5432,"pool":{"min":4,"max":32},"tls":true}`)
		put("config."+service+".log_level", "info")
		put("config."+service+".replicas", fmt.Sprint(2+i))
	}
	for i := range 1200 {
		put(fmt.Sprintf("sessions.%08x", uint32(i)*2654435761), `{"cart":2}`)
	}
	put("flags.dark-mode", `{"on":true,"percent":100}`)
	put("locks.nightly-report", "search-2")
	visit(t, ctx, "#keys/config.checkout.database")
	await(t, ctx, "a key is read", `document.querySelector("#facts").textContent.startsWith("Revision")`)
	fill(t, ctx, "#match", ">")
	do(t, ctx, resize(1440, 800), click("#filter [type=submit]"))
	await(t, ctx, "the keys are listed", `document.querySelector("#changes").rows.length`)
	tick := time.NewTicker(300 * time.Millisecond)
	defer tick.Stop()
	for i := range 24 {
		service := services[i*7%4]
		put("services."+service+fmt.Sprintf(".%s-%d", service, i%3), fmt.Sprintf("10.0.%d.%d:8080", i%4, 10+i))
		<-tick.C
	}
	visit(t, ctx, "#keys/config.checkout.database")
	await(t, ctx, "the changes are shown", `document.querySelector("#changes").textContent.includes("10.0.3.33")`)
	png, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, png, 0o644); err != nil {
		t.Fatal(err)
	}
}
