package broker_test

import (
	"fmt"
	"testing"

	"github.com/nats-io/jwt/v2"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestAuthCallout: in operator mode, both connections log in with a sentinel's credentials and
// their own password.
func TestAuthCallout(t *testing.T) {
	t.Parallel()
	encode := func(claims jwt.Claims, signer nkeys.KeyPair) string {
		token, err := claims.Encode(signer)
		if err != nil {
			t.Error(err)
		}
		return token
	}
	operator, operatorName := newNKey(t, nkeys.CreateOperator)
	store, storeName := newNKey(t, nkeys.CreateAccount)
	auth, authName := newNKey(t, nkeys.CreateAccount)
	_, system := newNKey(t, nkeys.CreateAccount) // a callout needs one
	user := func() (file, name string) {
		key, name := newNKey(t, nkeys.CreateUser)
		seed, err := key.Seed()
		if err != nil {
			t.Fatal(err)
		}
		text, err := jwt.FormatUserConfig(encode(jwt.NewUserClaims(name), auth), seed)
		if err != nil {
			t.Fatal(err)
		}
		return clustertest.WriteTemp(t, "user.creds", text), name
	}
	sentinel, _ := user()
	callout, calloutName := user()
	authClaims := jwt.NewAccountClaims(authName)
	authClaims.Authorization.AuthUsers.Add(calloutName)
	authClaims.Authorization.AllowedAccounts.Add(storeName)
	addr := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, fmt.Sprintf(
		"listen: %q\nauthorization { timeout: 30 }\noperator: %s\nsystem_account: %s\nresolver: MEMORY\nresolver_preload { %s: %s, %s: %s, %s: %s }",
		addr, encode(jwt.NewOperatorClaims(operatorName), operator), system, system, encode(jwt.NewAccountClaims(system), operator),
		storeName, encode(jwt.NewAccountClaims(storeName), operator), authName, encode(authClaims, operator))), addr)

	conn := clustertest.Connect(t, "nats://"+addr, natsgo.UserCredentials(callout))
	_, err := conn.Subscribe("$SYS.REQ.USER.AUTH", func(m *natsgo.Msg) {
		request, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
		if err != nil {
			t.Error(err)
			return
		}
		reply := jwt.NewAuthorizationResponseClaims(request.UserNkey)
		reply.Audience = request.Server.ID
		if shown := request.ConnectOptions; shown.Password == "of-"+shown.Username {
			reply.Jwt = encode(jwt.NewUserClaims(request.UserNkey), store)
		} else {
			reply.Error = "wrong password"
		}
		_ = m.Respond([]byte(encode(reply, auth))) // the login fails otherwise
	})
	if err == nil {
		err = conn.FlushWithContext(wait.Bounded(t))
	}
	if err != nil {
		t.Fatal(err)
	}

	config := clustertest.Single(t)
	config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:of-service@"+addr, "nats://publisher:of-publisher@"+addr
	config.NATSLogin.Creds, config.NATSPublisherLogin.Creds = sentinel, sentinel
	n := clustertest.StartReady(t, config)
	wantServed(t, n, clustertest.Connect(t, "nats://app:of-app@"+addr, natsgo.UserCredentials(sentinel)))
}
