package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// These are Watchcast with HTTP clients, which differ in how they read the existing keys.
var (
	httpWatch    = httpStore("Watchcast (HTTP watch)", watchcastNodes, httpClient.loadInitial)
	httpList     = httpStore("Watchcast (HTTP list)", watchcastNodes, httpClient.loadList)
	httpResume   = httpStore("Watchcast (HTTP resume)", watchcastNodes, httpClient.loadResumed)
	httpWatchTLS = httpStore("Watchcast (HTTP watch, TLS)", secureNodes, httpClient.loadInitial)
)

type httpLoad func(c httpClient, ctx context.Context, want int, received func([]byte)) (keys int, err error)

func httpStore(name string, nodes layout, load httpLoad) *store {
	return &store{
		name: name,
		term: watchcastTerm,
		servers: func(dir string, n int) ([]*member, error) {
			members, err := nodes(dir, n)
			for _, m := range members {
				m.url = httpURL(m)
			}
			return members, err
		},
		dial: func(_ context.Context, url string) (client, error) { return newHTTPClient(url, load), nil },
	}
}

// httpURL returns the base URL of a Watchcast node's HTTP API.
func httpURL(m *member) string { return strings.TrimSuffix(m.health, "/readyz") }

func watchcastTerm(ctx context.Context, m *member) (uint64, error) {
	c := newHTTPClient(httpURL(m), nil)
	defer c.close()
	var body bytes.Buffer
	if err := c.exchange(ctx, http.MethodGet, "/v1/status", nil, &body); err != nil {
		return 0, err
	}
	var status struct{ Term uint64 }
	if err := json.Unmarshal(body.Bytes(), &status); err != nil || status.Term == 0 {
		return 0, fmt.Errorf("the status of %s contains no term: %.200q", m.id, &body)
	}
	return status.Term, nil
}

// httpClient uses the same routes as the Python and JavaScript clients. It scans lines instead of
// parsing JSON, so that the results show the cost of the servers rather than a parser's. It does
// not reconnect, and a watch runs until its context ends.
type httpClient struct {
	url       string
	transport *http.Transport
	loadKeys  httpLoad
}

// newHTTPClient returns a client that connects with its first request. It uses HTTP/1.1, like
// Python and Node.js.
func newHTTPClient(url string, load httpLoad) httpClient {
	return httpClient{url, &http.Transport{MaxIdleConnsPerHost: writers, TLSClientConfig: clientTLS()}, load}
}

func (c httpClient) open(ctx context.Context, method, path string, header http.Header, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if header != nil {
		request.Header = header
	}
	if user := request.URL.User; user != nil {
		secret, _ := user.Password()
		request.SetBasicAuth(user.Username(), secret)
	}
	r, err := c.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if r.StatusCode != http.StatusOK {
		defer r.Body.Close()
		reason, _ := io.ReadAll(io.LimitReader(r.Body, 200))
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, r.Status, reason)
	}
	return r.Body, nil
}

func (c httpClient) exchange(ctx context.Context, method, path string, body []byte, response io.Writer) error {
	r, err := c.open(ctx, method, path, nil, body)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = io.Copy(response, r)
	return err
}

func (c httpClient) put(ctx context.Context, key string, value []byte) error {
	return c.exchange(ctx, http.MethodPut, "/v1/kv/"+key, value, io.Discard)
}

func (c httpClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	_, err := c.stream(ctx, "/v1/watch?match="+prefix+">", nil, 0, received)
	return err
}

func (c httpClient) load(ctx context.Context, want int, received func([]byte)) (keys int, err error) {
	return c.loadKeys(c, ctx, want, received)
}

func (c httpClient) loadInitial(ctx context.Context, want int, received func([]byte)) (keys int, err error) {
	return c.stream(ctx, "/v1/watch?initial&match="+fleetPrefix+">", nil, want, received)
}

// loadResumed resumes a watch from before the keys were written.
func (c httpClient) loadResumed(ctx context.Context, want int, received func([]byte)) (keys int, err error) {
	return c.stream(ctx, "/v1/watch?match="+fleetPrefix+">", http.Header{"Last-Event-Id": {"1"}}, want, received)
}

func (c httpClient) loadList(ctx context.Context, want int, received func([]byte)) (keys int, err error) {
	return c.stream(ctx, "/v1/kv?match="+fleetPrefix+">", nil, want, received)
}

// stream returns once the response has delivered the wanted number of keys. It then passes binary
// values to received in the background.
func (c httpClient) stream(ctx context.Context, path string, header http.Header, want int, received func([]byte)) (keys int, err error) {
	body, err := c.open(ctx, http.MethodGet, path, header, nil)
	if err != nil {
		return 0, err
	}
	lines := bufio.NewScanner(body)
	lines.Buffer(make([]byte, 16<<10), 2<<20)
	for keys < want {
		if !lines.Scan() {
			body.Close()
			return keys, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
		}
		if bytes.Contains(lines.Bytes(), []byte(`"key":`)) {
			keys++
		}
	}
	go func() {
		defer body.Close()
		var value []byte
		for lines.Scan() {
			if _, rest, ok := bytes.Cut(lines.Bytes(), []byte(`"base64":"`)); ok {
				encoded, _, _ := bytes.Cut(rest, []byte(`"`))
				value, _ = base64.StdEncoding.AppendDecode(value[:0], encoded) // a corrupt value counts as a missing change
				received(value)
			}
		}
	}()
	return keys, nil
}

func (c httpClient) close() { c.transport.CloseIdleConnections() }
