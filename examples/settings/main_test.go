package main

import (
	"context"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

// TestServe is a unit test of the service. It needs neither a node nor a connection.
func TestServe(t *testing.T) {
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer bus.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var used []settings
	err = serve(ctx, bus, "", func(s settings) {
		used = append(used, s)
		switch len(used) {
		case 1:
			for _, workers := range []string{"many", "0", "8"} {
				if _, err := bus.PutAll(map[string][]byte{"shared.workers": []byte("2"), "app.workers": []byte(workers)}); err != nil {
					t.Fatal(err)
				}
			}
		case 2:
			if _, err := bus.Delete("app.workers"); err != nil {
				t.Fatal(err)
			}
		default:
			stop()
		}
	})
	if want := []settings{{"info", 4}, {"info", 8}, {"info", 2}}; err != nil || !slices.Equal(used, want) {
		t.Errorf("serve used %v and returned %v, want %v", used, err, want)
	}
}
