package clitest

import (
	"fmt"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
)

// ClientOf returns a client of the server at url, and its connection.
func ClientOf(t *testing.T, url string) (*nats.Client, *natsgo.Conn) {
	conn := natstest.Connect(t, url)
	c, err := nats.NewClient(nats.ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c, conn
}

// Numbered formats each number below count.
func Numbered(format string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprintf(format, i))
	}
	return keys
}

// PutAll sets keys to one value.
func PutAll(t *testing.T, c *nats.Client, value string, keys ...string) {
	t.Helper()
	_, err := c.Import(t.Context(), func(yield func(nats.Operation, error) bool) {
		for i := 0; i < len(keys) && yield(nats.Operation{Key: keys[i], Value: []byte(value)}, nil); i++ {
		}
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
}
