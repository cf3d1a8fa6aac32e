package broker

import (
	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/node/internal/rights"
)

// spell replaces the bcrypt hashes of users by the passwords that their clients have shown, as far as there are such
// clients. When nats-server gets new users, it checks the password of every client again, and accepts no new ones
// meanwhile. With bcrypt, ten clients would take a second, and thousands many minutes. So each password is checked once
// here, before that.
func spell(b *Broker, users []*server.User) {
	wanted := make(map[string]*server.User)
	known := make(map[string]string) // without the hashes of earlier files
	for _, u := range users {
		if password, ok := b.passwords[u.Password]; ok {
			known[u.Password], u.Password = password, password
		} else if rights.Hashed(u.Password) {
			wanted[u.Username] = u
		}
	}
	b.passwords = known
	if len(wanted) == 0 {
		return
	}
	z, err := natsServer(b).Connz(&server.ConnzOptions{Username: true, Limit: b.Server.NumClients() + 1})
	if err != nil {
		b.log.Error("cannot list the clients of the NATS server", "error", err)
		return
	}
	wrong := make(map[[2]string]bool) // by user and password
	for _, c := range z.Conns {
		u, client := wanted[c.AuthorizedUser], natsServer(b).GetClient(c.Cid)
		if u == nil || client == nil {
			continue
		}
		shown := client.GetOpts().Password
		try := [2]string{u.Username, shown}
		switch {
		case shown == u.Password: // spelled already
		case !wrong[try] && !rights.Hashed(shown) && bcrypt.CompareHashAndPassword([]byte(u.Password), []byte(shown)) == nil:
			known[u.Password], u.Password = shown, shown
		default: // the user has a new password, or the client is about to be refused
			wrong[try] = true
			_ = b.Server.DisconnectClientByID(c.Cid) // an error means that it is gone
		}
	}
}
