// Package kvtest runs a request service with a map as its store. The tests of the service and of
// the client use it.
package kvtest

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// KV is a running service with a client connection.
type KV struct {
	T       testing.TB
	Ctx     context.Context
	Broker  *server.Server
	Backend *Backend
	Service *service.Service
	Client  *nats.Conn
	Log     *natstest.LogBuffer
	options service.Options
	errors  int // number of errors that WaitInterrupted has waited for
}

// Start starts a NATS server and a service over backend, which run until the test ends. Change can
// modify the NATS server's options.
func Start(t testing.TB, backend *Backend, change ...func(*server.Options)) *KV {
	t.Helper()
	return StartWith(t, backend, service.Options{Metadata: map[string]string{"node": "n1"}}, change...)
}

// StartWith is like Start, with options for the service.
func StartWith(t testing.TB, backend *Backend, o service.Options, change ...func(*server.Options)) *KV {
	t.Helper()
	k := &KV{T: t, Ctx: natstest.Context(t), Backend: backend, Log: new(natstest.LogBuffer), options: o}
	k.Broker, _ = natstest.StartBroker(t, change...)
	k.Client = natstest.Dial(t, k.Broker.ClientURL())
	k.options.Conn, k.options.Version = natstest.Dial(t, "", protocol.InProcess(k.Broker)), "1.2.3"
	k.options.Logger = slog.New(slog.NewTextHandler(k.Log, nil))
	k.start()
	return k
}

func (k *KV) start() {
	k.T.Helper()
	var err error
	if k.Service, err = service.Start(k.Backend, k.options); err != nil {
		k.T.Fatal(err)
	}
	k.T.Cleanup(k.Service.Stop)
}

// Restart replaces the service with a new one, as when the node becomes leader again. The new
// one has no states of interrupted lists.
func (k *KV) Restart() {
	k.T.Helper()
	k.Service.Stop()
	k.start()
	k.errors = 0
}

// WaitInterrupted waits until the service has replied to one more list request with an error, as
// happens when the client acknowledges nothing.
func (k *KV) WaitInterrupted() {
	k.T.Helper()
	k.errors++
	wait.Eventually(k.T, "the list is interrupted", func() bool {
		m, err := k.Client.RequestWithContext(k.Ctx, "$SRV.STATS.watchcast", nil)
		if err != nil {
			k.T.Fatal(err)
		}
		var stats micro.Stats
		if err := json.Unmarshal(m.Data, &stats); err != nil {
			k.T.Fatal(err)
		}
		errors := 0
		for _, e := range stats.Endpoints {
			if strings.HasPrefix(e.Name, "list") {
				errors += e.NumErrors
			}
		}
		return errors >= k.errors
	})
}

// Answer is a decoded reply: either a value with its revision, or an error.
type Answer struct {
	Value    string
	Revision uint64
	Code     protocol.Code
	Text     string
}

// Request sends a request and returns the reply, which must be well-formed.
func (k *KV) Request(subject, value string, header nats.Header) Answer {
	k.T.Helper()
	m, err := k.Client.RequestMsgWithContext(k.Ctx, &nats.Msg{Subject: subject, Data: []byte(value), Header: header})
	if err != nil {
		k.T.Fatalf("request on %q: %v", subject, err)
	}
	a, err := ReadAnswer(m)
	if err != nil {
		k.T.Fatalf("request on %q: %v", subject, err)
	}
	return a
}

// ReadAnswer decodes a reply. It returns an error if the reply is neither a result nor an error.
func ReadAnswer(m *nats.Msg) (a Answer, err error) {
	code, text, rev := m.Header.Get(micro.ErrorCodeHeader), m.Header.Get(micro.ErrorHeader), m.Header.Get(protocol.HeaderRev)
	switch {
	case code != "" && text != "" && rev == "" && len(m.Data) == 0:
		n, err := strconv.Atoi(code)
		return Answer{Code: protocol.Code(n), Text: text}, err
	case code == "" && text == "" && rev != "":
		n, err := strconv.ParseUint(rev, 10, 64)
		return Answer{Value: string(m.Data), Revision: n}, err
	}
	return Answer{}, fmt.Errorf("the reply is neither a result nor an error: %q, %v", m.Data, m.Header)
}

// IfRev returns the headers of a conditional write.
func IfRev(values ...string) nats.Header { return nats.Header{protocol.HeaderIfRev: values} }

// Inbox receives the replies to requests that are sent without waiting in between. The reply
// subject of each ends with its number.
type Inbox struct {
	Prefix   string
	Messages chan *nats.Msg
}

// Inbox returns an Inbox with room for size replies.
func (k *KV) Inbox(size int) *Inbox {
	k.T.Helper()
	r := &Inbox{Prefix: k.Client.NewInbox(), Messages: make(chan *nats.Msg, size)}
	if _, err := k.Client.ChanSubscribe(r.Prefix+".*", r.Messages); err != nil {
		k.T.Fatal(err)
	}
	natstest.Flush(k.T, k.Ctx, k.Client) // the test may send requests on another connection
	return r
}

// Send sends request number i without waiting for the reply.
func (k *KV) Send(r *Inbox, i int, subject, value string) {
	k.T.Helper()
	if err := k.Client.PublishRequest(subject, r.Prefix+"."+strconv.Itoa(i), []byte(value)); err != nil {
		k.T.Fatal(err)
	}
}

// SendRaw sends a request with the given header line unchanged, on a separate connection.
func (k *KV) SendRaw(subject, reply, line string) {
	k.T.Helper()
	conn, err := net.Dial("tcp", k.Broker.Addr().String())
	if err != nil {
		k.T.Fatal(err)
	}
	defer conn.Close()
	header := "NATS/1.0\r\n" + line + "\r\n\r\n"
	_, err = fmt.Fprintf(conn, "CONNECT {\"headers\":true,\"verbose\":false}\r\nHPUB %s %s %d %d\r\n%s\r\nPING\r\n", subject, reply, len(header), len(header), header)
	if err != nil {
		k.T.Fatal(err)
	}
	for lines := bufio.NewScanner(conn); lines.Scan() && lines.Text() != "PONG"; {
	}
}

// Next returns the next reply to a request of r, and the number of that request.
func (k *KV) Next(r *Inbox) (i int, a Answer) {
	k.T.Helper()
	m := natstest.Receive(k.T, k.Ctx, "the next reply arrives", r.Messages)
	i, err := strconv.Atoi(m.Subject[len(r.Prefix)+1:])
	if err != nil {
		k.T.Fatal(err)
	}
	if a, err = ReadAnswer(m); err != nil {
		k.T.Fatalf("reply to request %d: %v", i, err)
	}
	return i, a
}
