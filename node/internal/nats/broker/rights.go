package broker

import (
	"encoding/json"
	"fmt"
	"strings"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// maxRightsReply limits the reply subject, which the client chooses. An overlong one would make the
// server close the node's connection.
const maxRightsReply = 1 << 10

// serveRights tells users with keys their prefixes. The NATS server drops a forbidden request
// before any node sees it, so a client can explain the rejection only by asking.
func (b *Broker) serveRights(file *Config) error {
	b.storeRights(file)
	reserved := protocol.Reserved(b.options.Subjects)
	_, err := b.Service.QueueSubscribe(b.options.Subjects.Rights(), "rights", func(m *natsgo.Msg) {
		if m.Reply == "" || len(m.Reply) > maxRightsReply || reserved(m.Reply) {
			return
		}
		// A request does not identify its sender, but only the owner of a private inbox receives
		// the reply.
		inbox, _, _ := strings.Cut(m.Reply, ".")
		reply := &natsgo.Msg{Data: (*b.rights.Load())[inbox]}
		if reply.Data == nil {
			reply.Header = natsgo.Header{
				micro.ErrorCodeHeader: {fmt.Sprint(int(protocol.CodeNotFound))},
				micro.ErrorHeader:     {"the reply subject is not in the private inbox of a user with keys"},
			}
		}
		if err := m.RespondMsg(reply); err != nil {
			b.log.Debug("reply was not sent", "error", err)
		}
	})
	if err != nil {
		return fmt.Errorf("node: subscribe to %s: %w", b.options.Subjects.Rights(), err)
	}
	return nil
}

// storeRights prepares the replies for the users in a file.
func (b *Broker) storeRights(file *Config) {
	byInbox := make(map[string][]byte)
	for name, p := range grants(natsOptions(file)) {
		if prefixes, ok := rights.Prefixes(*p, b.options.Subjects); ok {
			byInbox[protocol.PrivateInbox(name)], _ = json.Marshal(prefixes) // lists of strings always encode
		}
	}
	b.rights.Store(&byInbox)
}
