package broker

import (
	"context"
	"net"
	"strings"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/resolver"
	"github.com/watchcast/watchcast/internal/timing"
)

// The first pause keeps a publisher that fails again and again from opening a connection each time.
const (
	firstListenPause = 500 * time.Millisecond
	listenPause      = 10 * time.Second
)

// Elsewhere returns a function that receives a subject's messages at each external server in
// [External.URL] but the publisher's, until ctx is done. It returns nil unless there are several.
// The node also works without those connections, so it does not report their failures.
func (b *Broker) Elsewhere() func(ctx context.Context, subject string, handle natsgo.MsgHandler) {
	urls := strings.FieldsFunc(b.options.External.URL, func(r rune) bool { return r == ',' || r == ' ' })
	if len(urls) < 2 {
		return nil
	}
	return func(ctx context.Context, subject string, handle natsgo.MsgHandler) {
		publishers := b.Publisher.ConnectedServerId()
		var wg sync.WaitGroup
		for _, url := range urls {
			wg.Go(func() {
				for pause := firstListenPause; timing.Sleep(ctx, pause); pause = listenPause {
					if b.listenAt(ctx, url, subject, handle, publishers) {
						return
					}
				}
			})
		}
		wg.Wait()
	}
}

// listenAt subscribes at one server until ctx is done or the connection fails. It returns true
// instead if the server has the ID skip.
func (b *Broker) listenAt(ctx context.Context, url, subject string, handle natsgo.MsgHandler, skip string) (skipped bool) {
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
		natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {}),
		natsgo.ClosedHandler(func(*natsgo.Conn) { cancel() }))...)
	if err != nil {
		return false
	}
	defer conn.Close()
	if conn.ConnectedServerId() == skip {
		return true
	}
	if _, err := conn.Subscribe(subject, handle); err == nil {
		<-ctx.Done()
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
