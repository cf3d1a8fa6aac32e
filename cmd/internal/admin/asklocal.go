package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptrace"

	"github.com/watchcast/watchcast/internal/admin/localtoken"
)

// sendWithLocalToken sends a request. If it has no login, and a node on this host requires one, it
// is sent again with that node's token. locked reports that this user may not read the token.
func sendWithLocalToken(req *http.Request, tlsConfig *tls.Config) (resp *http.Response, locked bool, err error) {
	var conn net.Conn
	trace := &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { conn = got.Conn }}
	resp, err = directClient(tlsConfig, "").Do(req.WithContext(httptrace.WithClientTrace(req.Context(), trace)))
	if err != nil || resp.StatusCode != http.StatusUnauthorized || req.Header.Get("Authorization") != "" {
		return resp, false, err
	}
	token, err := localtoken.Read(resp.Header, conn)
	if err != nil {
		return resp, !errors.Is(err, localtoken.ErrNone), nil
	}
	resp.Body.Close()
	req = req.Clone(req.Context())
	req.Header.Set("Authorization", "Bearer "+token)
	if req.GetBody != nil {
		if req.Body, err = req.GetBody(); err != nil {
			return nil, false, err
		}
	}
	// A host name could resolve to another server this time.
	resp, err = directClient(tlsConfig, conn.RemoteAddr().String()).Do(req)
	return resp, false, err
}

// dialer returns a function that connects to the given address, or else to the requested one.
func dialer(fixed string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, network, cmp.Or(fixed, address))
	}
}
