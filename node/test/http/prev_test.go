package http_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// wantPrevious checks the next changes. Each is its op, followed by its fields for the previous
// value.
func wantPrevious(t *testing.T, s *clustertest.EventStream, wants ...string) {
	t.Helper()
	for len(wants) > 0 {
		e, err, ok := s.Next()
		if !ok || e.Type == "reset" {
			t.Fatalf("the stream has %q (%v); want %.80s", e.Type, err, wants[0])
		}
		if e.Type != "" || e.Data == "" {
			continue
		}
		var change struct {
			Op     string
			Value  *string `json:"prev_value"`
			Base64 []byte  `json:"prev_base64"`
			Purged bool    `json:"prev_purged"`
		}
		if err := json.Unmarshal([]byte(e.Data), &change); err != nil {
			t.Fatalf("%.80q: %v", e.Data, err)
		}
		got := change.Op
		if change.Value != nil {
			got += " value=" + *change.Value
		}
		if change.Base64 != nil {
			got += " base64=" + string(change.Base64)
		}
		if change.Purged {
			got += " purged"
		}
		if got != wants[0] {
			t.Fatalf("the change is %.80q, want %.80q", got, wants[0])
		}
		wants = wants[1:]
	}
}

// TestPreviousValuesOverHTTP: a live or resumed watch gets previous values if it requests them.
// Others get none, although streams share the encoding of a change.
func TestPreviousValuesOverHTTP(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	clustertest.Put(t, n, "a.1", "older")
	start := clustertest.Put(t, n, "a.1", "old")
	url := n.HTTPURL() + "/v1/watch?match=a.>"
	live, plain := clustertest.WatchHTTP(t, url+"&prev&initial", ""), clustertest.WatchHTTP(t, url, "")
	wantPrevious(t, live, "put")

	text, binary := strings.Repeat("é\n", 1_044_480/3), strings.Repeat("\xff", 1_044_480)
	for _, value := range []string{"", "\xfe", text, binary, "last"} {
		clustertest.Put(t, n, "a.1", value)
	}
	if _, err := n.Batch(wait.Bounded(t), []node.Op{node.OpDelete("a.1"), node.OpPut("a.2", []byte("new"))}); err != nil {
		t.Fatal(err)
	}
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Put(wait.Bounded(t), "a.1", []byte("brief"), nats.TTL(time.Second)); err != nil {
		t.Fatal(err)
	}
	want := []string{
		"put value=old", "put value=", "put base64=\xfe", "put value=" + text, "put base64=" + binary,
		"delete value=last", "put", "put", "expire value=brief",
	}
	wantPrevious(t, live, want...)
	wantPrevious(t, plain, "put", "put", "put", "put", "put", "delete", "put", "put", "expire")
	wantPrevious(t, clustertest.WatchHTTP(t, url+"&prev", fmt.Sprint(start)), want...)

	if got := clustertest.Do(t, "GET", url+"&prev=maybe", ""); got.Code != http.StatusBadRequest || !strings.Contains(got.Body, "prev is") {
		t.Errorf("prev=maybe: %+v, want 400", got)
	}
}

// TestEmptyPreviousValueAfterRestore: a snapshot keeps an empty value apart from a missing key.
func TestEmptyPreviousValueAfterRestore(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	clustertest.Put(t, n, "a", "")
	var backup bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Restore(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	s := clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a&prev", fmt.Sprint(clustertest.Put(t, n, "b", "")))
	clustertest.Put(t, n, "a", "new")
	wantPrevious(t, s, "put value=")
}

// TestPurgedValueIsNotSentOverHTTP: neither the purge nor a replay of earlier changes reveals a
// purged value, even if another stream has already encoded it.
func TestPurgedValueIsNotSentOverHTTP(t *testing.T) {
	t.Parallel()
	for name, secret := range map[string]string{"small": "secret", "large": strings.Repeat("secret", 100_000)} {
		t.Run(name, func(t *testing.T) {
			n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
			client, err := n.Client()
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			remove := func(key string, options ...nats.WriteOption) {
				if _, err := client.Delete(wait.Bounded(t), key, options...); err != nil {
					t.Fatal(err)
				}
			}
			clustertest.Put(t, n, "a.deleted", secret)
			start := clustertest.Put(t, n, "a.live", secret)
			url := n.HTTPURL() + "/v1/watch?match=a.>&prev"
			live := clustertest.WatchHTTP(t, url, "")
			remove("a.live", nats.Purge())
			remove("a.deleted")
			wantPrevious(t, live, "delete purged", "delete value="+secret)
			remove("a.deleted", nats.Purge())
			wantPrevious(t, clustertest.WatchHTTP(t, url, fmt.Sprint(start)), "delete purged", "delete purged")
		})
	}
}
