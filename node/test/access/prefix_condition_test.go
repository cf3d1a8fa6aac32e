package access_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestPrefixConflictRevealsNoKey: over NATS, a user who may not list can still send the condition.
func TestPrefixConflictRevealsNoKey(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, `{user: writer, password: p, permissions: {publish: "kv.batch.shop", subscribe: "_INBOX_writer.>"}}`)
	since := clustertest.Put(t, n, "other", "")
	changed := clustertest.Put(t, n, "shop.hidden", "")
	conn := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("writer", "p"), natsgo.CustomInboxPrefix("_INBOX_writer"))
	reply, err := conn.RequestWithContext(wait.Bounded(t), "kv.batch.shop", fmt.Appendf(nil, `[{"op":"unchanged","match":"shop.>","since":%d}]`, since))
	if err != nil {
		t.Fatal(err)
	}
	err = protocol.AnswerError(reply)
	clustertest.WantCode(t, "the condition", err, protocol.CodeConflict)
	if text := err.Error(); strings.Contains(text, "hidden") || strings.Contains(text, fmt.Sprint("revision ", changed)) || reply.Header.Get(protocol.HeaderPresentRev) != "" {
		t.Errorf("the reply has the headers %v; want no key, and no revision but the user's", reply.Header)
	}
}

// TestPrefixConditionNeedsTheRightToList: that holds over HTTP. Over NATS, the prefix must instead be
// within the batch's scope.
func TestPrefixConditionNeedsTheRightToList(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, shopUser, `{user: writer, password: p, permissions: {publish: ["kv.batch.shop", "kv.batch.shop.>"], subscribe: "_INBOX_writer.>"}}`)
	batch := func(match string) string {
		return fmt.Sprintf(`[{"op":"renew","key":"shop.a","ttl":"1h"},{"op":"unchanged","match":%q,"since":%d}]`, match, n.Revision())
	}
	const allowed = http.StatusNotFound // there is no key to renew
	for _, c := range []struct {
		user, match string
		want        int
	}{
		{"shop", "shop.>", allowed},
		{"shop", "flags.>", allowed},
		{"shop", "secret.>", http.StatusForbidden},
		{"shop", ">", http.StatusForbidden},
		{"writer", "shop.>", http.StatusForbidden},
	} {
		login := "Basic " + base64.StdEncoding.EncodeToString([]byte(c.user+":p"))
		if got := clustertest.Do(t, "POST", n.HTTPURL()+"/v1/batch", batch(c.match), "Authorization", login); got.Code != c.want {
			t.Errorf("%s's condition on %s = %+v; want %d", c.user, c.match, got, c.want)
		}
	}
	conn := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("shop", "p"), natsgo.CustomInboxPrefix("_INBOX_shop"))
	for match, want := range map[string]protocol.Code{"shop.>": allowed, "shop.a.>": allowed, "shopping.>": 400, "secret.>": 400, ">": 400} {
		reply, err := conn.RequestWithContext(wait.Bounded(t), "kv.batch.shop", []byte(batch(match)))
		if err != nil {
			t.Fatal(err)
		}
		clustertest.WantCode(t, "the condition on "+match, protocol.AnswerError(reply), want)
	}
}
