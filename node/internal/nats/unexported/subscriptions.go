package unexported

import (
	"reflect"
	"sync/atomic"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// typeBridge has the functions that involve nats-server's unexported types.
type typeBridge struct {
	client         func(unsafe.Pointer) server.ClientAuthentication
	notice         func(c Client, format string, v ...any)
	insert, remove func(*server.Sublist, Subscription)
	all            func(*server.Sublist) []Subscription
	callback       func(func(from Client, subject, reply string, data []byte)) any
}

var types = newTypeBridge((*server.Server).GetClient, (*server.Sublist).Insert, (*server.Sublist).Remove, (*server.Sublist).All)

// newTypeBridge infers those types from the signatures of exported methods.
func newTypeBridge[S, C any, Pointer interface {
	*C
	server.ClientAuthentication
	Noticef(string, ...any)
}](_ func(*server.Server, uint64) Pointer, insert, remove func(*server.Sublist, *S) error, all func(*server.Sublist, *[]*S)) typeBridge {
	return typeBridge{
		client: func(p unsafe.Pointer) server.ClientAuthentication { return Pointer((*C)(p)) },
		notice: func(c Client, format string, v ...any) { Pointer((*C)(c.p)).Noticef(format, v...) },
		insert: func(l *server.Sublist, s Subscription) { _ = insert(l, (*S)(s.p)) }, // fails only for an invalid subject
		remove: func(l *server.Sublist, s Subscription) { _ = remove(l, (*S)(s.p)) }, // fails only if it is gone
		all: func(l *server.Sublist) []Subscription {
			var listed []*S
			all(l, &listed)
			subs := make([]Subscription, len(listed))
			for i, s := range listed {
				subs[i] = Subscription{unsafe.Pointer(s)}
			}
			return subs
		},
		callback: func(handle func(Client, string, string, []byte)) any {
			return func(_ *S, from Pointer, _ *server.Account, subject, reply string, data []byte) {
				handle(Client{unsafe.Pointer((*C)(from))}, subject, reply, data)
			}
		},
	}
}

// Subscription is one of nats-server's subscriptions. Its methods need [Exact].
type Subscription struct{ p unsafe.Pointer }

// newCallback returns a subscription that calls handle on the goroutine that reads the sender's
// connection, and whether that is possible. data has the headers, the payload and a line break. Other
// servers do not learn of the subscription.
func newCallback(s *server.Server, subject string, handle func(from Client, subject, reply string, data []byte)) (Subscription, bool) {
	sub, owner := reflect.New(subscriptionType).UnsafePointer(), callbackOwner(s)
	return Subscription{sub}, owner != nil &&
		subClient.set(sub, types.client(owner)) && subSubject.set(sub, []byte(subject)) && subCallback.set(sub, types.callback(handle))
}

// callbackOwner returns a client of the kind that nats-server uses for its own callbacks, or nil.
func callbackOwner(s *server.Server) unsafe.Pointer {
	owner := reflect.New(clientType).UnsafePointer()
	if clientKind.set(owner, server.ACCOUNT) && clientServer.set(owner, s) && clientHeaders.set(owner, true) {
		return owner
	}
	return nil
}

// Interceptor sees a message on the goroutine that reads its sender's connection, so nothing more is
// read until it returns. It must not keep data, and must call [Client.FlushDeliveries] before it
// blocks.
type Interceptor func(from Client, reply string, data []byte)

// Intercept makes a server call handle for each message on a subject that a client sends to it. That
// is no delivery: as with a service import, a request still finds no responder.
//
// Subscribers of the same subject may get the message before handle does.
func Intercept(s *server.Server, subject string, handle Interceptor) {
	intercept(s, subject, func(from Client, _, reply string, data []byte) { handle(from, reply, data) })
}

// InterceptFirst is like [Intercept] for all subjects under a root. handle sees each message before
// the routes and the subscribers of narrower subjects do, because the server matches a wildcard before
// it descends to the next token, unless it has a cache; see [Index]. It chooses those receivers before
// it calls handle.
func InterceptFirst(s *server.Server, root string, handle func(from Client, subject, reply string, data []byte)) {
	intercept(s, root+".>", handle)
}

func intercept(s *server.Server, pattern string, handle func(from Client, subject, reply string, data []byte)) {
	sub, ok := newCallback(s, pattern, func(from Client, subject, reply string, data []byte) {
		if *clientKind.of(from.p) == server.CLIENT {
			handle(from, subject, reply, data)
		}
	})
	if ok && subImport.set(sub.p, true) && accountIndex.found() {
		types.insert(IndexOf(s).list(), sub)
	}
}

// Client returns the subscriber.
func (s Subscription) Client() Client { return Client{subClient.pointer(s.p)} }

// Subject returns the subscription's subject, which the caller must not change.
func (s Subscription) Subject() []byte { return *subSubject.of(s.p) }

// ID returns the name that the client has given the subscription.
func (s Subscription) ID() string { return string(*subID.of(s.p)) }

// Closed reports whether the subscription has ended.
func (s Subscription) Closed() bool { return atomic.LoadInt32(subClosed.of(s.p)) != 0 }

// Plain reports whether the subscription is in no queue group, and has no limit on its messages. It
// needs the client's lock.
func (s Subscription) Plain() bool { return *subQueue.of(s.p) == nil && *subLimit.of(s.p) == 0 }

// Index is where a server looks up the subscriptions for each message. It needs [Exact], and a
// server with [server.Options.NoSublistCache].
type Index struct{ server, sublist unsafe.Pointer }

// IndexOf returns the index of a server's only account.
func IndexOf(s *server.Server) Index {
	return Index{unsafe.Pointer(s), unsafe.Pointer(*accountIndex.of(unsafe.Pointer(s.GlobalAccount())))}
}

func (x Index) list() *server.Sublist { return (*server.Sublist)(x.sublist) }

// Generation changes whenever a subscription enters or leaves the index.
func (x Index) Generation() uint64 { return atomic.LoadUint64(indexGeneration.of(x.sublist)) }

// All returns the subscriptions in the index, including those of routes.
func (x Index) All() []Subscription { return types.all(x.list()) }

// Match returns the subscriptions that would get a message, including those of routes, but not those
// in queue groups.
func (x Index) Match(subject string) []Subscription { return matchPlain(x.list(), subject) }

// Message is a message while the server delivers it. Data is valid only until then.
type Message struct {
	Subject, Reply string
	HeaderSize     int
	Data           []byte // the headers, and then the payload
}

// Callback returns a subscription for [Index.Replace] that passes each message to deliver, on the
// goroutine that reads the publisher's connection or the route.
func (x Index) Callback(subject string, deliver func(Message)) Subscription {
	sub, _ := newCallback((*server.Server)(x.server), subject, func(from Client, subject, reply string, data []byte) {
		deliver(Message{subject, reply, max(0, *clientHeaderSize.of(from.p)), data[:len(data)-server.LEN_CR_LF]})
	})
	return sub
}

// Replace changes the index in one step, so each message goes either to the old subscriptions or to
// the new ones. The old ones stay open, and other servers still see their interest.
func (x Index) Replace(old []Subscription, next ...Subscription) {
	// The exported methods take the lock themselves, so they run on a second index with the same tree.
	twin := server.NewSublistNoCache()
	p := unsafe.Pointer(twin)
	x.list().Lock()
	defer x.list().Unlock()
	indexRoot.value(p).Set(indexRoot.value(x.sublist))
	*indexCount.of(p) = *indexCount.of(x.sublist)
	for _, sub := range old {
		types.remove(twin, sub)
	}
	for _, sub := range next {
		types.insert(twin, sub)
	}
	*indexCount.of(x.sublist) = *indexCount.of(p)
	atomic.AddUint64(indexGeneration.of(x.sublist), 1)
}

// Admits reports whether nats-server would send a message to the subscription. It needs the client's
// lock.
func (s Subscription) Admits(subject string) bool {
	c, limit := s.Client(), *subLimit.of(s.p)
	return !s.Closed() && !c.Closed() && !c.denies(subject) && (limit == 0 || *subDelivered.of(s.p) < limit)
}

// Undisturbed reports whether the subscription still admits every message, and the backlog of c, its
// client, still has a size. It takes no lock, which would cost ten times as much. So it sees each
// change that happened before the call, and may miss a concurrent one.
//
//go:norace
func (s Subscription) Undisturbed(c Client, pending int64) bool {
	return *clientPending.of(c.p) == pending && *(*uintptr)(unsafe.Add(c.p, clientFilter.offset)) == 0 &&
		*subLimit.of(s.p) == 0 && *subClosed.of(s.p) == 0
}

// Count records messages that a subscription has received while it is not in the index, and ends it
// at its limit. size omits their protocol lines. Count needs the client's lock.
func (x Index) Count(s Subscription, messages, size int64) {
	c := s.Client()
	*clientMessages.of(c.p) += messages
	*clientBytes.of(c.p) += size
	*subDelivered.of(s.p) += messages
	if limit := *subLimit.of(s.p); limit > 0 && *subDelivered.of(s.p) >= limit && !s.Closed() && !c.Closed() {
		x.expire(s)
	}
}

// denies applies the filter that a client has while a subscription overlaps with a deny rule.
func (c Client) denies(subject string) bool {
	filter := clientFilter.pointer(c.p)
	if filter == nil {
		return false
	}
	// Only Match tells the rules for queue groups from the others. It caches each subject, which would
	// double a client's memory, so it runs only if any rule matches.
	rules := *filterDenied.of(filter)
	return rules.HasInterest(subject) && len(matchPlain(rules, subject)) > 0
}

// matchPlain returns the entries of a list that match a subject, and are in no queue group.
func matchPlain(list *server.Sublist, subject string) []Subscription {
	return *(*[]Subscription)(unsafe.Pointer(matchedPlain.of(unsafe.Pointer(list.Match(subject))))) // each is one pointer
}

// expire ends a subscription that has reached its limit. Only nats-server can withdraw the interest
// from other servers, which it does when a message finds a subscription past its limit. So a used-up
// copy enters the index until the next message. It has no ID, so the client can reuse that.
func (x Index) expire(s Subscription) {
	clientSubs.value(s.Client().p).SetMapIndex(reflect.ValueOf(s.ID()), reflect.Value{})
	atomic.StoreInt32(subClosed.of(s.p), 1)
	used := reflect.New(subscriptionType).UnsafePointer()
	subClient.value(used).Set(subClient.value(s.p))
	*subSubject.of(used), *subDelivered.of(used), *subLimit.of(used) = s.Subject(), 1, 1
	types.insert(x.list(), Subscription{used})
}
