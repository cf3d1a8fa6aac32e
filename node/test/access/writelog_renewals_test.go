package access_test

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestWriteLogOmitsRenewals(t *testing.T) {
	t.Parallel()
	ctx, file := natstest.Context(t), filepath.Join(t.TempDir(), "writes.log")
	n := nodetest.Start(t, func(c *node.Config) { c.WriteLog = file })
	conn := natstest.Connect(t, n.NATSURL())
	for _, subject := range []string{"kv.put.held", "kv.renew.held"} {
		reply, err := conn.RequestMsgWithContext(ctx, &natsgo.Msg{Subject: subject, Header: natsgo.Header{protocol.HeaderTTL: {"1h"}}})
		if err != nil || reply.Header.Get("Nats-Service-Error") != "" {
			t.Fatalf("%s: %v, %v", subject, reply, err)
		}
	}
	resp, err := http.Post(n.HTTPURL()+"/v1/batch", "application/json", strings.NewReader(`[{"op":"renew","key":"held","ttl":"1h"},{"op":"put","key":"last","value":""}]`))
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("batch: %v, %v", resp, err)
	}
	resp.Body.Close()
	var logged string
	wait.Eventually(t, "both puts are logged", func() bool {
		text, _ := os.ReadFile(file)
		logged = string(text)
		return strings.Count(logged, `"op":"put"`) == 2
	})
	if strings.Contains(logged, "renew") {
		t.Errorf("renewals are logged:\n%s", logged)
	}
}
