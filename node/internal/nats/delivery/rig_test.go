package delivery

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// rig is a NATS server, with groups or without, and a publisher.
type rig struct {
	t         *testing.T
	options   *server.Options
	server    *server.Server
	groups    *Groups
	tls       *tls.Config // for clients, or nil
	publisher *natsgo.Conn
	barriers  *natsgo.Subscription
	paused    bool
}

const users = 3 // u0 and so on

func newRig(t *testing.T, grouped, secure bool, change ...func(*server.Options)) *rig {
	t.Helper()
	r := &rig{t: t}
	r.server, _ = natstest.StartBroker(t, func(o *server.Options) {
		o.NoSublistCache, o.DisableShortFirstPing, o.WriteDeadline = true, true, time.Hour
		o.Websocket = server.WebsocketOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoTLS: !secure, HandshakeTimeout: wait.Timeout}
		if secure {
			certified := httptest.NewTLSServer(nil)
			certified.Close()
			r.tls = certified.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
			r.tls.ServerName = "127.0.0.1"
			o.TLSConfig = &tls.Config{Certificates: certified.TLS.Certificates}
			o.Websocket.TLSConfig = o.TLSConfig
		}
		o.Users = []*server.User{{Username: "node"}}
		for i := range users {
			o.Users = append(o.Users, &server.User{Username: fmt.Sprint("u", i)})
		}
		for _, f := range change {
			f(o)
		}
		r.options = o
	})
	if grouped {
		r.groups = New(r.server, []string{"watch.>"})
		t.Cleanup(r.resume)
	}
	r.publisher = r.connectNode()
	var err error
	r.barriers, err = r.publisher.SubscribeSync("barrier")
	r.check(err)
	r.flush()
	return r
}

func (r *rig) connectNode() *natsgo.Conn {
	return natstest.Connect(r.t, "", natsgo.InProcessServer(r.server), natsgo.UserInfo("node", ""))
}

func (r *rig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// flush returns once the server has delivered what was published.
func (r *rig) flush() { natstest.Flush(r.t, wait.Bounded(r.t), r.publisher) }

func (r *rig) regroup() {
	if r.groups != nil {
		r.groups.Regroup(1)
	}
}

// pause keeps the queues from running, so the writers hold what the groups deliver.
func (r *rig) pause() {
	if r.groups == nil || r.paused {
		return
	}
	r.paused = true
	for _, q := range r.groups.queues {
		q.wait()
		q.mu.Lock()
		q.pushed++
		q.mu.Unlock()
	}
}

func (r *rig) resume() {
	if !r.paused {
		return
	}
	r.paused = false
	for _, q := range r.groups.queues {
		q.mu.Lock()
		if q.served++; q.served < q.pushed {
			go q.run()
		}
		q.mu.Unlock()
	}
}

// deny replaces the subjects to which a user may not subscribe.
func (r *rig) deny(user int, subjects ...string) {
	r.options = r.options.Clone()
	r.options.Users[1+user].Permissions = &server.Permissions{Subscribe: &server.SubjectPermission{Deny: subjects}}
	r.check(r.server.ReloadOptions(r.options))
}

// client speaks the NATS protocol, and records all that it receives.
type client struct {
	rig     *rig
	id      uint64
	conn    net.Conn
	framed  bool
	reading sync.Mutex // held while the client is stalled
	stalled bool
	ended   chan struct{}

	mu       sync.Mutex
	received []string // a message is its line, and then its data
}

type login struct {
	user               int
	headers, websocket bool
}

func (r *rig) connect(l login) *client {
	r.t.Helper()
	address := r.server.Addr().String()
	if l.websocket {
		u, err := url.Parse(r.server.WebsocketURL())
		r.check(err)
		address = u.Host
	}
	conn, err := net.Dial("tcp", address)
	r.check(err)
	c := &client{rig: r, conn: conn, framed: l.websocket, ended: make(chan struct{})}
	r.t.Cleanup(func() { c.unstall(); conn.Close(); <-c.ended })
	var in io.Reader
	defer func() { go c.record(in) }()
	in = conn
	if l.websocket {
		in = c.upgrade()
	}
	line, err := bufio.NewReader(in).ReadBytes('\n')
	var info server.Info
	r.check(errors.Join(err, json.Unmarshal(bytes.TrimPrefix(line, []byte("INFO")), &info)))
	if r.tls != nil && !l.websocket {
		c.conn = tls.Client(conn, r.tls)
		in = c.conn
	}
	c.id = info.CID
	c.send("CONNECT {\"verbose\":false,\"user\":\"u%d\",\"headers\":%t,\"no_responders\":%[2]t}", l.user, l.headers)
	r.groups.Adopt(c.inServer())
	r.check(tcpsock.Under(c.inServer().Conn()).(*net.TCPConn).SetWriteBuffer(socketBuffer))
	return c
}

// socketBuffer is small, so that a stalled client soon has a backlog.
const socketBuffer = 64 << 10

func (c *client) inServer() unexported.Client {
	return unexported.ClientOf(c.rig.server.GetClient(c.id))
}

// upgrade opens a WebSocket, and returns the content of its frames.
func (c *client) upgrade() io.Reader {
	if c.rig.tls != nil {
		c.conn = tls.Client(c.conn, c.rig.tls)
	}
	_, err := io.WriteString(c.conn, "GET / HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n")
	c.rig.check(err)
	in := bufio.NewReader(c.conn)
	response, err := http.ReadResponse(in, nil)
	c.rig.check(err)
	response.Body.Close()
	return &frames{io.LimitedReader{R: in}}
}

// frames reads the data of a WebSocket.
type frames struct{ rest io.LimitedReader }

func (f *frames) Read(p []byte) (int, error) {
	const closing = 8
	for f.rest.N == 0 {
		var head, size [8]byte
		if _, err := io.ReadFull(f.rest.R, head[:2]); err != nil || head[0]&0xf == closing {
			return 0, io.EOF
		}
		size[7] = head[1]
		if extended := map[byte]int{126: 2, 127: 8}[head[1]]; extended > 0 {
			if _, err := io.ReadFull(f.rest.R, size[8-extended:]); err != nil {
				return 0, err
			}
		}
		f.rest.N = int64(binary.BigEndian.Uint64(size[:]))
	}
	return f.rest.Read(p)
}

// send returns once the server has processed some commands, without making it reply.
func (c *client) send(format string, args ...any) {
	c.rig.t.Helper()
	text := fmt.Appendf(nil, format+"\r\nPUB barrier 0\r\n\r\n", args...)
	if c.framed { // one binary frame, masked with zeros
		text = slices.Concat([]byte{0x82, 0x80 | 126}, binary.BigEndian.AppendUint16(nil, uint16(len(text))), make([]byte, 4), text)
	}
	_, err := c.conn.Write(text)
	c.rig.check(err)
	_, err = c.rig.barriers.NextMsg(wait.Timeout)
	c.rig.check(err)
}

func (c *client) record(from io.Reader) {
	defer close(c.ended)
	for in := bufio.NewReader(from); ; {
		line, err := in.ReadString('\n')
		if words := strings.Fields(line); err == nil && strings.HasSuffix(words[0], "MSG") {
			size, _ := strconv.Atoi(words[len(words)-1])
			data := make([]byte, size+len("\r\n"))
			_, err = io.ReadFull(in, data)
			line += string(data)
		}
		if err != nil {
			return
		}
		c.reading.Lock()
		c.mu.Lock()
		c.received = append(c.received, line)
		c.mu.Unlock()
		c.reading.Unlock()
	}
}

func (c *client) stall() {
	if !c.stalled {
		c.stalled = true
		c.reading.Lock()
	}
}

func (c *client) unstall() {
	if c.stalled {
		c.stalled = false
		c.reading.Unlock()
	}
}

// await returns all that the client has received, once that is at least so much.
func (c *client) await(count int) (received []string) {
	c.rig.t.Helper()
	wait.Eventually(c.rig.t, fmt.Sprintf("client %d receives %d messages", c.id, count), func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		received = c.received
		return len(received) >= count
	})
	return received
}

// stats returns the server's view of the client.
func (c *client) stats() *server.ConnInfo {
	c.rig.t.Helper()
	c.rig.groups.Count()
	z, err := c.rig.server.Connz(&server.ConnzOptions{CID: c.id, Subscriptions: true})
	c.rig.check(err)
	return z.Conns[0]
}

// subscribe connects a client whose subscription is in a group, and whose writer sleeps.
func (r *rig) subscribe(subject string) *client {
	r.t.Helper()
	c := r.connect(login{})
	c.send("SUB %s 1\r\nPING", subject)
	c.await(1)
	wait.Eventually(r.t, "the writer sleeps", func() bool {
		s := c.inServer()
		s.Lock()
		defer s.Unlock()
		return writerOf(s).asleep
	})
	r.regroup()
	return c
}
