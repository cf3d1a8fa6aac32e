package grpcresolver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const ttl = 15 * time.Second // the default of watchcast hold

// Register lists address, the host:port at which clients reach this process, as a backend of
// service. It returns once the backend is listed, and waits for a node if necessary. The context
// limits only that wait.
//
// Call unregister before the server's GracefulStop, so that clients choose other backends while
// this one drains. It returns once the key is deleted, or after 2 s if no node replies, and does
// not wait for clients. Register a successor a moment before you stop the last backend.
//
// The key is SERVICE.ADDRESS, and expires 15 s after the process dies. For another key or TTL, call
// [nats.Client.Register], which also describes how the key is kept. An embedded node provides a
// client with Node.Client.
func Register(ctx context.Context, client *nats.Client, service, address string) (unregister func(), err error) {
	if err := checkService(service); err != nil {
		return nil, err
	}
	if err := checkAddress(address); err != nil {
		return nil, fmt.Errorf("watchcast: cannot register %q: %w", address, err)
	}
	key := service + "." + address
	switch unregister, err = client.Register(ctx, key, []byte(address), ttl); {
	case err == nil:
		return unregister, nil
	case errors.Is(err, natsgo.ErrPermissionViolation):
		err = fmt.Errorf("%w; add %q to the prefixes that this user may write", err, service)
	case errors.Is(err, nats.ErrConflict):
		err = fmt.Errorf("%w; another client has written this key without a TTL, so delete it first", err)
	}
	return nil, fmt.Errorf("watchcast: cannot register %s: %w", key, err)
}

// checkService accepts the names that are spelled the same in a key and in a pattern.
func checkService(name string) error {
	if name == "" || fanout.SubjectForm(name) != name || fanout.CheckPattern(name+".>") != nil {
		return fmt.Errorf("watchcast: %q is not a service name; use a key prefix such as shop or svc.shop, without wildcards or a final dot", name)
	}
	return nil
}

var hostName = regexp.MustCompile(`^[\w.-]+$`)

// checkAddress accepts host:port, except for listen addresses such as :80, which would send calls
// to the client's own host.
func checkAddress(address string) error {
	host, port, _ := net.SplitHostPort(address) // both are empty after an error
	ip, _ := netip.ParseAddr(host)
	switch n, err := strconv.ParseUint(port, 10, 16); {
	case err == nil && (host == "" || ip.Unmap().IsUnspecified()):
		return errors.New("it is a listen address; use the host at which clients reach the backend")
	case err != nil, n == 0, !ip.IsValid() && !hostName.MatchString(host):
		return errors.New("it is not host:port; use an address such as 10.0.0.5:50051")
	}
	return nil
}
