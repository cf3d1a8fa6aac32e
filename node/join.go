package node

import (
	"crypto/tls"
	"net"
	"net/http"

	"github.com/watchcast/watchcast/internal/certs"
	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// joinClient returns an HTTP client for the node at Join. It sends this node's token.
func (c *Config) joinClient() (*http.Client, error) {
	secure, err := c.joinTLS()
	if err != nil {
		return nil, errs.BadConfig("%s: %w", errs.Field("JoinCA"), err)
	}
	token, err := c.httpToken()
	if err != nil {
		return nil, errs.BadConfig("%s: %w", errs.Field("HTTPTokenFile"), err)
	}
	dialer := &net.Dialer{Timeout: transport.Timeout}
	return &http.Client{
		Transport:     bearer{token, &http.Transport{DialContext: dialer.DialContext, TLSClientConfig: secure, DisableKeepAlives: true}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }, // do not send the token to another server
	}, nil
}

// joinTLS returns the CA with which the certificate at Join is checked, and the client certificate of
// this node if it has Certs. It returns nil to use the system's CAs.
func (c *Config) joinTLS() (*tls.Config, error) {
	_, _, ca := certs.Files(c.Certs)
	switch {
	case c.JoinCA != "":
		ca = c.JoinCA
	case c.Certs == "":
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	var err error
	if config.RootCAs, err = textfile.CertPool(ca); err != nil || c.Certs == "" {
		return config, err
	}
	if c.JoinCA == "" {
		config.ServerName = certs.NodeName
	}
	own, err := certs.ReadNode(c.Certs)
	config.Certificates = []tls.Certificate{own}
	return config, err
}

// bearer adds a token to each request, unless the token is empty or the URL has credentials.
type bearer struct {
	token string
	next  http.RoundTripper
}

// RoundTrip implements [http.RoundTripper].
func (b bearer) RoundTrip(r *http.Request) (*http.Response, error) {
	if b.token != "" && r.Header.Get("Authorization") == "" {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+b.token)
	}
	return b.next.RoundTrip(r)
}

// joinClient returns an HTTP client for the node at Config.Join, for its Raft address or its HTTP URL.
func (n *Node) joinClient() (*http.Client, error) {
	if n.config.joinRaft || len(n.config.AutoJoin) > 0 {
		return &http.Client{Transport: throughRaft{n.members.Peers}}, nil
	}
	return n.config.joinClient()
}

// throughRaft sends requests to the Raft address of a node. The cluster secret or the certificate
// authorizes them there. So the cluster's HTTP may stay on the loopback interface, and no token is
// needed.
type throughRaft struct{ peers *transport.Client }

// RoundTrip implements [http.RoundTripper]. It sends changes of the membership to the leader, because
// at their Raft addresses other nodes refuse them.
func (t throughRaft) RoundTrip(r *http.Request) (*http.Response, error) {
	address := r.URL.Host
	if r.Method != http.MethodGet {
		var known Membership
		if err := t.peers.Get(r.Context(), address, r.URL.Path, &known); err != nil {
			return nil, err
		}
		for _, m := range known.Members {
			if m.ID == known.Leader && m.Raft != "" { // a node that was started without Raft has no address until others join
				address = m.Raft
			}
		}
	}
	return t.peers.Forward(r.Clone(r.Context()), address)
}
