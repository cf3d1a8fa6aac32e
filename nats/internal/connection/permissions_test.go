package connection

import (
	"testing"

	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/nats/internal/congestion"
)

// TestPermissionCheckHasNoEffect checks that no node applies a request that is sent only to
// check a permission, and that none logs it as a defect.
func TestPermissionCheckHasNoEffect(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	c := New(k.Client, Options{Congestion: new(congestion.Estimator)})
	for _, subject := range []string{"kv.put.a", "kv.delete.a", "kv.get.a", "kv.batch", "kv.list", "kv.list.a", "kv.since"} {
		if err := c.tryAction(k.Ctx, natserr.Publish, subject); err != nil {
			t.Fatal(err)
		}
		k.Request(subject, ">", nil) // when this is answered, the other request was processed
	}
	if n := len(k.Backend.Writes()); n != 2 { // a put and a delete, from the requests above
		t.Errorf("the node applied %d writes, want 2", n)
	}
	if log := k.Log.String(); log != "" {
		t.Errorf("want an empty service log, got:\n%s", log)
	}
}
