package broker

import (
	"reflect"
	"sync"

	"github.com/nats-io/nats-server/v2/server"
)

// producer is a connection of the embedded server that has sent a message.
type producer interface {
	GetID() uint64
	Kind() int
}

// interceptor sees a message on the goroutine that reads its sender's connection, so nothing more is
// read until it returns. It must not keep data, and must call [flushDeliveries] before it blocks.
type interceptor func(from producer, reply string, data []byte)

// intercept makes a server call handle for each message on a subject that a client sends to it. That
// is no delivery: other servers do not learn of it, and a request still finds no responder. intercept
// does nothing if the server's version lacks the fields.
//
// WORKAROUND(nats-io/nats-server): remove when it lets its host subscribe with a callback. This builds
// the kind of subscription that it uses for a service import. TestInterceptorIsNoResponder pins that.
func intercept(s *server.Server, subject string, handle interceptor) {
	if index := privateField[*server.Sublist](s.GlobalAccount(), "sl"); index != nil {
		insertCallback((*index).Insert, s.GetClient, s, subject, handle)
	}
}

// insertCallback gets nats-server's unexported types from its first two arguments.
func insertCallback[Subscription, Client any, Pointer interface {
	*Client
	producer
}](insert func(*Subscription) error, _ func(uint64) Pointer, s *server.Server, subject string, handle interceptor) {
	sub, owner := new(Subscription), new(Client)
	callback := func(_ *Subscription, from Pointer, _ *server.Account, _, reply string, data []byte) {
		if from.Kind() == server.CLIENT {
			handle(from, reply, data)
		}
	}
	if setPrivate(owner, "kind", server.ACCOUNT) && setPrivate(owner, "srv", s) && setPrivate(owner, "headers", true) &&
		setPrivate(sub, "client", owner) && setPrivate(sub, "subject", []byte(subject)) && setPrivate(sub, "si", true) &&
		setPrivate(sub, "icb", callback) {
		_ = insert(sub) // fails only for an invalid subject
	}
}

// setPrivate sets a field, and reports whether there is one for that type.
func setPrivate(pointer any, name string, value any) bool {
	field := privateValue(pointer, name)
	if !field.IsValid() || !reflect.TypeOf(value).AssignableTo(field.Type()) {
		return false
	}
	field.Set(reflect.ValueOf(value))
	return true
}

// flushDeliveries does what nats-server does after each read from a client: it tells the receivers of
// the messages that no more are coming. Until then, their writers can hold back anybody's messages, to
// combine them with the next ones. Only an [interceptor] may call it, for its sender.
//
// TestFlushDeliveries pins the fields.
func flushDeliveries(from producer) {
	receivers := privateValue(from, "pcd")
	if receivers.Kind() != reflect.Map || receivers.Type().Key() != reflect.TypeOf(from) {
		return
	}
	for key := range receivers.Seq() {
		to := key.Interface()
		mu, producers, wakeup := privateField[sync.RWMutex](to, "mu"), privateField[int32](to, "out", "fsp"), privateField[*sync.Cond](to, "out", "sg")
		if mu == nil || producers == nil || wakeup == nil {
			return
		}
		mu.Lock()
		*producers--
		if *wakeup != nil { // the receiver has not closed
			(*wakeup).Signal()
		}
		mu.Unlock()
	}
	receivers.Clear()
}
