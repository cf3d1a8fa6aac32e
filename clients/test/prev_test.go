//go:build clients

package clients_test

import (
	"encoding/json"
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// TestPreviousValues: a watch with prev tells a new key, an empty value and a purged one apart, also
// after a reconnect. A typed client does not guess the type of a previous value.
func TestPreviousValues(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "older")
		put(t, n, "app.a", "10115")
		g := newGate(t, n)
		d, plain := startDriver(t, l, options{"typed": true}, g.URL), startDriver(t, l, nil, n.HTTPURL())
		type previous struct {
			Op     string
			Value  *string `json:",omitempty"`
			Hex    *string `json:",omitempty"`
			Purged bool    `json:",omitempty"`
		}
		expect := func(d *driver, wants ...string) {
			t.Helper()
			for _, want := range wants {
				if got, _ := json.Marshal(result[previous](d, "previous")); string(got) != want {
					t.Fatalf("the event is %s, want %s", got, want)
				}
			}
		}
		d.do("watch", "app.>", options{"prev": true, "initial": true})
		plain.do("watch", "app.>")
		expect(d, `{"Op":"put"}`, `{"Op":"synced"}`)
		put(t, n, "app.a", "")
		expect(d, `{"Op":"put","Value":"10115","Hex":"3130313135"}`)
		expect(plain, `{"Op":"put"}`)

		g.cut()
		put(t, n, "app.a", "a\xff")
		plain.do("delete", "app.a")
		put(t, n, "app.a", "secret")
		g.open(t, n)
		expect(d, `{"Op":"put","Value":"","Hex":""}`, "{\"Op\":\"delete\",\"Value\":\"a\uFFFD\",\"Hex\":\"61ff\"}", `{"Op":"put"}`)
		plain.do("purge", "app.a")
		expect(d, `{"Op":"delete","Purged":true}`)
	})
}
