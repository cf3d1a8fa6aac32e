package broker

import (
	"reflect"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/resolver"
)

// resolveRoutesWith makes the server resolve the host names of routes with names, so that a route that breaks during a
// DNS outage is reestablished. If the application was built with a nats-server that lacks the field, routes depend on DNS.
//
// nats-server has no method that closes a route, so a late answer applies only to the next dial. Only the secret or the
// certificate keeps a route from joining another cluster at a remembered address, as with the addresses that servers gossip.
//
// WORKAROUND(nats-io/nats-server): set the field directly when it is exported. TestRoutesReconnectWithoutDNS pins it.
func resolveRoutesWith(o *server.Options, names *resolver.Resolver) {
	field, value := reflect.ValueOf(&o.Cluster).Elem().FieldByName("resolver"), reflect.ValueOf(names)
	if field.IsValid() && value.Type().AssignableTo(field.Type()) {
		reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Set(value)
	}
}
