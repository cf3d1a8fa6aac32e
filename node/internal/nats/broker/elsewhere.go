package broker

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/resolver"
)

// The first pause keeps a publisher that fails again and again from opening a connection each time.
const (
	firstListenPause = 500 * time.Millisecond
	listenPause      = 10 * time.Second
)

// Elsewhere returns a function that receives a subject's messages at each external server in
// [External.URL] but the publisher's, until ctx is done. Whenever it loses the last of them, it
// passes nil to handle. The node also works without those connections, so it does not report their
// failures.
//
// Elsewhere returns nil with fewer than three servers, because a single other one would set the pace
// for all subscribers.
func (b *Broker) Elsewhere() func(ctx context.Context, subject string, handle natsgo.MsgHandler) {
	urls := strings.FieldsFunc(b.options.External.URL, func(r rune) bool { return r == ',' || r == ' ' })
	if len(urls) < 3 {
		return nil
	}
	return func(ctx context.Context, subject string, handle natsgo.MsgHandler) {
		l := &listener{subject: subject, handle: handle, skip: b.Publisher.ConnectedServerId()}
		var wg sync.WaitGroup
		for _, url := range urls {
			wg.Go(func() {
				for pause := firstListenPause; timing.Sleep(ctx, pause); pause = listenPause {
					if b.listenAt(ctx, url, l) {
						return
					}
				}
			})
		}
		wg.Wait()
	}
}

// listener is what the connections to the other servers share.
type listener struct {
	subject    string
	handle     natsgo.MsgHandler
	skip       string       // ID of the publisher's server
	subscribed atomic.Int32 // number of connections
}

// listenAt subscribes at one server until ctx is done or the connection fails. It returns true
// instead if that is the server to skip.
func (b *Broker) listenAt(ctx context.Context, url string, l *listener) (skipped bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, options, err := b.dialOptions(serviceUser)
	if err != nil {
		return false
	}
	if b.Service.Opts.Secure { // one tls:// URL secures a whole list, but this one is dialed alone
		options = append(options, natsgo.Secure())
	}
	conn, err := natsgo.Connect(url, append(options, natsgo.Name(b.connName("echo")), natsgo.NoReconnect(),
		natsgo.SkipHostLookup(), natsgo.SetCustomDialer(boundDialer{ctx, b.names}),
		natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {}))...)
	if err != nil {
		return false
	}
	defer conn.Close()
	if conn.ConnectedServerId() == l.skip {
		return true
	}
	sub, err := conn.SubscribeSync(l.subject) // a callback could still deliver a message after the nil
	if err != nil {
		return false
	}
	l.subscribed.Add(1)
	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			break
		}
		l.handle(m)
	}
	if l.subscribed.Add(-1) == 0 {
		l.handle(nil)
	}
	return false
}

// boundDialer opens connections that end with a context, so that a silent server cannot delay a
// stop.
type boundDialer struct {
	ctx   context.Context
	names *resolver.Resolver
}

func (d boundDialer) Dial(_, address string) (net.Conn, error) {
	conn, err := d.names.Dial(d.ctx, address)
	if err == nil {
		context.AfterFunc(d.ctx, func() { conn.Close() })
	}
	return conn, err
}
