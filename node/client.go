package node

import "github.com/watchcast/watchcast/nats"

// Client returns a client of the cluster, like [nats.Dial] in another process. It works on every node, leader
// or not, and keeps working across leader changes. Its connection stays within the process. Close the client
// before the node: afterwards its requests fail with [nats.ErrConnectionClosed].
//
// With [Config.NATSURL] there is no embedded NATS server, and the error wraps [ErrConfig]: use [nats.Dial].
func (n *Node) Client() (*nats.Client, error) {
	if n.life.Closing() {
		return nil, ErrClosed
	}
	conn, err := n.broker.ClientConn()
	if err != nil {
		return nil, err
	}
	return nats.NewClient(nats.ClientOptions{Conn: conn, CloseConn: true, Subjects: n.config.Subjects})
}
