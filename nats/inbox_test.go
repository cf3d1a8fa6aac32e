package nats_test

import (
	"errors"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// TestJWTUserFindsPrivateInbox: in operator mode, the private inbox may be named after the JWT's
// name or its public key.
func TestJWTUserFindsPrivateInbox(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	newKey := func(kind nkeys.PrefixByte) (nkeys.KeyPair, string) {
		pair, err := nkeys.CreatePair(kind)
		check(err)
		public, err := pair.PublicKey()
		check(err)
		return pair, public
	}
	operator, operatorID := newKey(nkeys.PrefixByteOperator)
	account, accountID := newKey(nkeys.PrefixByteAccount)
	accountJWT, err := jwt.NewAccountClaims(accountID).Encode(operator)
	check(err)
	resolver := &server.MemAccResolver{}
	check(resolver.Store(accountID, accountJWT))
	s, _ := natstest.Serve(t, &server.Options{Port: -1, TrustedKeys: []string{operatorID}, AccountResolver: resolver})

	user, userID := newKey(nkeys.PrefixByteUser)
	connect := func(subscribe string) *natsgo.Conn {
		claims := jwt.NewUserClaims(userID)
		claims.Name = "ann@example.com"
		claims.Sub.Allow.Add(subscribe)
		token, err := claims.Encode(account)
		check(err)
		return natstest.Connect(t, s.ClientURL(), append(nats.ClientConn(), natsgo.UserJWT(func() (string, error) { return token, nil }, user.Sign))...)
	}
	ctx, service := natstest.Context(t), connect(">")
	_, err = service.Subscribe("kv.put.k", func(m *natsgo.Msg) {
		m.RespondMsg(&natsgo.Msg{Header: natsgo.Header{protocol.HeaderRev: {"7"}}, Data: []byte("7")})
	})
	check(err)
	natstest.Flush(t, ctx, service)

	for inbox, want := range map[string]error{
		"_INBOX_ann=40example=2Ecom": nil,
		"_INBOX_" + userID:           nil,
		"_INBOX_bob":                 nats.ErrInboxForbidden,
	} {
		c, err := nats.NewClient(nats.ClientOptions{Conn: connect(inbox + ".>")})
		check(err)
		if _, err := c.Put(ctx, "k", nil); !errors.Is(err, want) {
			t.Errorf("Put with the inbox %s = %v, want %v", inbox, err, want)
		}
		c.Close()
	}
}

// recordingDialer records what a client sends.
type recordingDialer struct {
	mu   sync.Mutex
	sent []byte
}

func (d *recordingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return recordedConn{conn, d}, err
}

type recordedConn struct {
	net.Conn
	dialer *recordingDialer
}

func (c recordedConn) Write(p []byte) (int, error) {
	c.dialer.mu.Lock()
	c.dialer.sent = append(c.dialer.sent, p...)
	c.dialer.mu.Unlock()
	return c.Conn.Write(p)
}

// TestWatchWithPrivateInboxNeedsNoProbes counts subscriptions, because each one of a starting fleet
// reaches every NATS server.
func TestWatchWithPrivateInboxNeedsNoProbes(t *testing.T) {
	t.Parallel()
	may := &server.Permissions{Subscribe: &server.SubjectPermission{Allow: []string{"watch.app.>", "_watch.>", "_INBOX_app.>"}}}
	s, _ := natstest.Serve(t, &server.Options{Users: []*server.User{
		{Username: "app", Password: "p", Permissions: may}, {Username: "node", Password: "p"},
	}})
	ctx, node := natstest.Context(t), natstest.Connect(t, s.ClientURL(), natsgo.UserInfo("node", "p"))
	requests, err := node.SubscribeSync("kv.>")
	if err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, node)
	dialer := new(recordingDialer)
	c, err := nats.Dial(ctx, s.ClientURL(), natsgo.UserInfo("app", "p"), natsgo.SetCustomDialer(dialer))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Watch(ctx, "app.>", nats.WatchOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := requests.NextMsgWithContext(ctx); err != nil {
		t.Fatal(err)
	}

	dialer.mu.Lock()
	defer dialer.mu.Unlock()
	untilRequest, _, _ := strings.Cut(string(dialer.sent), "HPUB ")
	var got []string
	for _, match := range regexp.MustCompile(`(?m)^SUB ([^.]+)\.`).FindAllStringSubmatch(untilRequest, -1) {
		got = append(got, match[1])
	}
	if want := []string{"_INBOX", "_INBOX_app", "_watch", "watch"}; !slices.Equal(got, want) {
		t.Errorf("before its first request, Watch subscribed under %q, want %q", got, want)
	}
}
