package lastgood_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/internal/lastgood"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestClientReportsProgress(t *testing.T) {
	n := nodetest.Start(t)
	if _, err := n.Put(t.Context(), "app.a", nil); err != nil {
		t.Fatal(err)
	}
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var arrived atomic.Bool
	_, err = client.Mirror(context.WithValue(t.Context(), lastgood.ProgressKey, func() { arrived.Store(true) }), "app.>")
	if err != nil || !arrived.Load() {
		t.Errorf("Mirror returned %v, and reported progress: %v", err, arrived.Load())
	}
}
