package admin

import (
	"bytes"
	"context"
	"maps"
	"net/http"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	writeLifetime = protocol.Lifetime(10 * time.Second)
	// maxLate is how often a write is resent after it has arrived outside its window.
	maxLate = 5
)

// sendWrite sends a request that changes keys, with a deadline that the store checks. It retries only
// an attempt that was rejected as late, so no earlier one is ever in doubt.
func (f httpFlags) sendWrite(ctx context.Context, clock *protocol.Clock, method, path string, header http.Header, body []byte) (*http.Response, error) {
	if clock.ShouldFetch(len(body)) {
		if resp, err := f.get(ctx, "/v1/clock"); err == nil { // otherwise the write reports the error
			clock.Observe(resp.Header.Get(protocol.HeaderClock))
			resp.Body.Close()
		}
	}
	lifetime := writeLifetime
	for late := 0; ; late++ {
		req, err := f.request(ctx, method, path, bytes.NewReader(body))
		if err != nil {
			return nil, err
		}
		sent := time.Now()
		maps.Copy(req.Header, header)
		req.Header.Set(protocol.HeaderWindow, clock.Window(sent, lifetime.Deadline(ctx, sent)).String())
		resp, err := f.do(req)
		if err != nil {
			return nil, err
		}
		clock.Observe(resp.Header.Get(protocol.HeaderClock))
		if resp.StatusCode != int(protocol.CodeLate) || late == maxLate {
			return resp, nil
		}
		resp.Body.Close()
		lifetime.Extend(sent)
	}
}
