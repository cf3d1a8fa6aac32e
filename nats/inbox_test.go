package nats_test

import (
	"errors"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestJWTUserFindsPrivateInbox: in operator mode, the private inbox may be named after the JWT's name or its public key.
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
