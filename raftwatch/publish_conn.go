package raftwatch

import (
	"crypto/tls"
	"errors"
	"fmt"
	neturl "net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
	"github.com/watchcast/watchcast/nats/service"
)

// checkURL returns an error if urls is not a list of broker URLs. The client library would take an
// empty list as the broker on this machine. The error does not quote a malformed URL, because it
// may contain a password.
func checkURL(name, urls string) error {
	servers := 0
	for text := range strings.SplitSeq(urls, ",") {
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		if !strings.Contains(text, "://") {
			text = "nats://" + text
		}
		u, err := neturl.Parse(text)
		if err != nil {
			return fmt.Errorf("%w: %s is malformed; write nats://host:4222, or nats://user:password@host:4222 with %%40 for @ in a password, %%2F for / and so on", fanout.ErrBadOption, name)
		}
		if !slices.Contains([]string{"nats", "tls", "ws", "wss"}, u.Scheme) || u.Hostname() == "" {
			return fmt.Errorf("%w: %s contains %s; write nats://host:4222", fanout.ErrBadOption, name, u.Redacted())
		}
		servers++
	}
	if servers == 0 {
		return fmt.Errorf("%w: %s is %q; write nats://host:4222", fanout.ErrBadOption, name, urls)
	}
	return nil
}

// connect opens both connections and subscribes to the messages between nodes.
func (p *publishing) connect(url string) (err error) {
	o := p.o
	if p.service, err = p.dial(url, "service", o.Conn, append(service.ConnOptions(),
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(), // the broker's configuration may be corrected while the node runs
		nats.PingInterval(5*time.Second),
	)); err != nil {
		return err
	}
	publisherURL, options := url, o.Conn
	if o.PublisherURL != "" {
		publisherURL = o.PublisherURL
	}
	if o.PublisherURL != "" || o.PublisherConn != nil {
		options = o.PublisherConn
	}
	if p.publisher, err = p.dial(publisherURL, "publisher", options, publisher.ConnOptions()); err != nil {
		p.service.Close()
		return err
	}
	if err := p.listen(); err != nil {
		p.disconnect()
		return err
	}
	return nil
}

func (p *publishing) disconnect() {
	p.service.Close()
	p.publisher.Close()
}

// dial opens a connection. If there is no broker yet, the client library connects as soon as there
// is one. The options of the owner come first, because some of the others must be last.
func (p *publishing) dial(url, name string, owners, own []nats.Option) (*nats.Conn, error) {
	options := []nats.Option{
		nats.Name(fmt.Sprintf("%s %s %s", p.o.Cluster, p.o.Node, name)),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			p.logger.With("connection", name).Warn("NATS reports an error", "error", err)
		}),
	}
	options = append(append(options, owners...), own...)
	dialer, err := ownDialer(owners)
	if err != nil {
		return nil, err
	}
	if dialer != nil {
		options = append(options, nats.SetCustomDialer(protocol.FailStopDialer{Dialer: dialer}))
	}
	conn, err := nats.Connect(url, options...)
	if err != nil && !refused(err) {
		p.logger.Warn("cannot connect to NATS yet; retrying", "connection", name, "error", err)
		conn, err = nats.Connect(url, append(options, nats.RetryOnFailedConnect(true))...)
	}
	if err != nil {
		return nil, fmt.Errorf("raftwatch: the %s cannot connect to NATS: %w", name, err)
	}
	return conn, nil
}

// refused reports whether the broker refuses the login, or TLS fails between the broker and this
// node. An operator has to correct the configuration of one of them.
func refused(err error) bool {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return untrusted || slices.ContainsFunc([]error{
		nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrAccountAuthExpired,
		nats.ErrSecureConnRequired, nats.ErrSecureConnWanted,
	}, func(one error) bool { return errors.Is(err, one) })
}

// ownDialer returns the dialer in the owner's options, or nil.
func ownDialer(options []nats.Option) (nats.CustomDialer, error) {
	var o nats.Options
	for _, option := range options {
		if option == nil {
			continue
		}
		if err := option(&o); err != nil {
			return nil, fmt.Errorf("%w: an option for the connections: %w", fanout.ErrBadOption, err)
		}
	}
	return o.CustomDialer, nil
}
