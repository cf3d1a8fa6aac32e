//go:build clients

package clients_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// TestIteratorsSurviveTimeouts: a wait that times out loses no event and ends no iterator, and
// leaving a loop releases its watch.
func TestIteratorsSurviveTimeouts(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		if err := start(t, nil, l.script("iterators"), nodetest.Start(t).HTTPURL()).cmd.Wait(); err != nil {
			t.Error(err)
		}
	})
}

// TestMirrorExplainsTrailingSlash: users of etcd and Consul learn why their directory matches
// nothing.
func TestMirrorExplainsTrailingSlash(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		url := n.HTTPURL()
		if l == golang {
			url = n.NATSURL()
		}
		d := startDriver(t, l, nil, url)
		d.do("report", "/services/shop/", "status", "")
		d.awaitLog("only dots separate tokens")
	}, golang, python, javascript)
}

// TestMirrorCommandEscapesLineBreaks: each state is one line, also for readers that split at
// Unicode line breaks.
func TestMirrorCommandEscapesLineBreaks(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "a", "\u0085\u2028\u2029")
		line, err := start(t, nil, l.mirror(), n.HTTPURL(), "a").stdout.ReadString('\n')
		if !strings.Contains(line, `"\u0085\u2028\u2029"`) {
			t.Errorf("printed %q (%v), want escaped line breaks", line, err)
		}
	})
}
