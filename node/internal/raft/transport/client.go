package transport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/network/resolver"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

const maxResponseBytes = 1 << 20

// PeerIdle is the idle timeout for HTTP connections from other nodes.
const PeerIdle = 10 * time.Second

// Client sends HTTP requests to the Raft addresses of other nodes.
type Client struct {
	// Set these before the first request, or leave them nil.
	Dialed *Sockets              // gets the connections that the client opens
	Self   *datadir.IdentityFile // see [PeerAuth.RejectOtherClusters]

	secrets *Secrets
	dial    func(ctx context.Context, network, address string) (net.Conn, error)
	client  *http.Client
	pooled  *http.Client // reuses connections
	relay   *relay

	// net/http dials in the background and continues after the request has ended, so Close has to
	// cancel the dials.
	running context.Context // cancelled by Close
	end     context.CancelFunc
	dials   sync.RWMutex // read-locked during each dial; Close locks it permanently
}

// NewClient returns a client that sends a proof of secrets with each request. Its connections are
// encrypted if secure is not nil. If names is nil, every dial depends on DNS.
func NewClient(secure *TLS, secrets *Secrets, via Detours, names *resolver.Resolver, budget Budget) *Client {
	c := &Client{secrets: secrets}
	c.running, c.end = context.WithCancel(context.Background())
	once := &http.Transport{ // ignores proxies from the environment
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			if !c.dials.TryRLock() {
				return nil, net.ErrClosed
			}
			defer c.dials.RUnlock()
			ctx, cancel := context.WithTimeout(ctx, Timeout)
			defer cancel()
			defer context.AfterFunc(c.running, cancel)()
			conn, err := names.Dial(ctx, via.to(address))
			if err != nil {
				return nil, err
			}
			c.Dialed.add(conn)
			if secure == nil {
				return conn, nil
			}
			secured, err := secure.client(ctx, conn, address)
			if err != nil {
				return nil, errors.Join(err, conn.Close())
			}
			return secured, nil
		},
		DisableKeepAlives: true, // calls are rare, and Close has no connections to close
	}
	c.dial = once.DialContext
	pooled := once.Clone()
	pooled.DisableKeepAlives, pooled.MaxIdleConnsPerHost, pooled.IdleConnTimeout = false, 64, PeerIdle/2
	c.client, c.pooled = &http.Client{Transport: proofTransport{once, c}}, &http.Client{Transport: proofTransport{pooled, c}}
	c.relay = newRelay(pooled, c, budget)
	return c
}

// Forward sends a request to the node with this Raft address, and keeps the connection.
func (c *Client) Forward(r *http.Request, address string) (*http.Response, error) {
	return c.pooled.Do(setAddress(r, address))
}

func setAddress(r *http.Request, address string) *http.Request {
	r.URL.Scheme, r.URL.Host = "http", address
	r.RequestURI, r.Host = "", ""
	return r
}

// Close closes idle connections and cancels dials. It must not be called twice.
func (c *Client) Close() {
	c.end()
	c.dials.Lock()
	c.pooled.CloseIdleConnections()
	c.relay.client.CloseIdleConnections()
}

// Get is [Client.Call] with method GET and without a body.
func (c *Client) Get(ctx context.Context, address, path string, answer any) error {
	return c.Call(ctx, address, http.MethodGet, path, nil, answer)
}

// Call sends a request to the node with this Raft address. If that node responds with an error,
// Call returns an [*errs.Remote].
func (c *Client) Call(ctx context.Context, address, method, path string, body, answer any) error {
	return Call(ctx, c.client, method, "http://"+address+path, body, answer)
}

// Call sends a request with body as JSON, and decodes the response into answer. Both may be nil.
func Call(ctx context.Context, client *http.Client, method, address string, body, answer any) error {
	var content io.Reader
	if body != nil {
		data, err := json.Marshal(body)
		if err != nil {
			return err
		}
		content = bytes.NewReader(data)
	}
	req, err := http.NewRequestWithContext(ctx, method, address, content)
	if err != nil {
		return err
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := client.Do(req)
	if err != nil {
		// Strip the URL: the caller reports the address, and the scheme is misleading because it
		// does not reflect TLS.
		if op := (*net.OpError)(nil); errors.As(err, &op) && !op.Timeout() {
			return op.Err
		}
		return err.(*url.Error).Err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return fmt.Errorf("the response was interrupted: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		var failure errs.Body
		if json.Unmarshal(data, &failure) != nil || failure.Code == "" {
			return fmt.Errorf("the response to %s is %s; is this the address of a Watchcast node?", req.URL.Path, resp.Status)
		}
		return failure.Err()
	}
	if answer == nil {
		return nil
	}
	if err := json.Unmarshal(data, answer); err != nil {
		return fmt.Errorf("the response to %s is not what a Watchcast node sends; is this the address of one? %w", req.URL.Path, jsonerr.Plain(err))
	}
	return nil
}
