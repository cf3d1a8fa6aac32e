package nats

import (
	"testing"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
)

// BenchmarkPut measures a put through a broker on the same machine. The backend of the service
// answers without delay.
func BenchmarkPut(b *testing.B) {
	k := kvtest.Start(b, kvtest.NewBackend())
	c, err := NewClient(ClientOptions{Conn: natstest.Dial(b, k.Broker.ClientURL(), ClientConn()...)})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(c.Close)
	value := []byte("value")
	for b.Loop() {
		if _, err := c.Put(k.Ctx, "key", value); err != nil {
			b.Fatal(err)
		}
	}
}
