// Package unexported is the only code that reaches nats-server's private state. This file lists every
// field, and finds each when the process starts.
//
// An application may build with another version of nats-server. Each function then does nothing if
// a field that it needs is missing, except for those that need [Exact].
//
// WORKAROUND(nats-io/nats-server): remove each function when the server has a hook for it.
// docs/internals/architecture.md lists what depends on them.
package unexported

import (
	"net"
	"reflect"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// Version is the release of nats-server whose behavior package delivery was checked against. It is
// a variable so that tests and "make nats-version" can choose another.
var Version = "2.15.3"

// Exact reports whether nats-server is [Version], and has every field.
func Exact() bool { return server.VERSION == Version && len(missing) == 0 }

var (
	serverType       = reflect.TypeFor[server.Server]()
	sublistType      = reflect.TypeFor[server.Sublist]()
	clientType       = reflect.TypeOf((*server.Server).GetClient).Out(0).Elem()
	subscriptionType = reflect.TypeOf((*server.Sublist).Insert).In(1).Elem()
)

// The fields. Those of type opaque have a type that nats-server does not export.
var (
	serverMu        = find[sync.RWMutex](serverType, "mu")
	serverRoutes    = find[opaque](serverType, "routes")
	clusterResolver = find[opaque](reflect.TypeFor[server.ClusterOpts](), "resolver")
	accountIndex    = find[*server.Sublist](reflect.TypeFor[server.Account](), "sl")

	indexRoot       = find[opaque](sublistType, "root")
	indexCount      = find[uint32](sublistType, "count")
	indexGeneration = find[uint64](sublistType, "genid")

	matchedPlain = find[opaque](reflect.TypeFor[server.SublistResult](), "psubs")

	clientMu         = find[sync.RWMutex](clientType, "mu")
	clientKind       = find[int](clientType, "kind")
	clientServer     = find[*server.Server](clientType, "srv")
	clientConn       = find[net.Conn](clientType, "nc")
	clientInProcess  = find[bool](clientType, "iproc")
	clientWebSocket  = find[opaque](clientType, "ws")
	clientHeaders    = find[bool](clientType, "headers")
	clientClosing    = find[byte](clientType, "rref")
	clientSubs       = find[opaque](clientType, "subs")
	clientFilter     = find[opaque](clientType, "mperms")
	clientRules      = find[opaque](clientType, "perms")
	clientReceivers  = find[opaque](clientType, "pcd")
	clientPings      = find[int](clientType, "ping", "out")
	clientHeaderSize = find[int](clientType, "parseState", "pa", "hdr")
	clientMessages   = find[int64](clientType, "stats", "outMsgs")
	clientBytes      = find[int64](clientType, "stats", "outBytes")
	clientBuffers    = find[net.Buffers](clientType, "out", "nb")
	clientPending    = find[int64](clientType, "out", "pb")
	clientMaxPending = find[int64](clientType, "out", "mp")
	clientProducers  = find[int32](clientType, "out", "fsp")
	clientWakeup     = find[*sync.Cond](clientType, "out", "sg")
	clientDeadline   = find[time.Duration](clientType, "out", "wdl")

	rulesPublish   = find[opaque](clientRules.target(), "pub")
	rulesSubscribe = find[opaque](clientRules.target(), "sub")
	filterDenied   = find[*server.Sublist](clientFilter.target(), "deny")

	subClient    = find[opaque](subscriptionType, "client")
	subSubject   = find[[]byte](subscriptionType, "subject")
	subQueue     = find[[]byte](subscriptionType, "queue")
	subID        = find[[]byte](subscriptionType, "sid")
	subDelivered = find[int64](subscriptionType, "nm")
	subLimit     = find[int64](subscriptionType, "max")
	subClosed    = find[int32](subscriptionType, "closed")
	subImport    = find[bool](subscriptionType, "si")
	subCallback  = find[opaque](subscriptionType, "icb")
)

// missing holds the names of the fields that were not found, or have another type.
var missing []string

// opaque stands for any type. Use such a field through [field.value], or [field.pointer].
type opaque struct{}

// field is the place of a T inside one of nats-server's structs.
type field[T any] struct {
	offset uintptr
	typ    reflect.Type // nil if the field is missing
}

// find looks up a field of a struct, or of the structs that are nested in it.
func find[T any](in reflect.Type, path ...string) field[T] {
	f := field[T]{typ: in}
	for _, name := range path {
		f = f.nested(name)
	}
	if want := reflect.TypeFor[T](); f.typ == nil || want != f.typ && want != reflect.TypeFor[opaque]() {
		missing = append(missing, in.Name()+"."+strings.Join(path, "."))
		return field[T]{}
	}
	return f
}

func (f field[T]) nested(name string) field[T] {
	if f.typ != nil && f.typ.Kind() == reflect.Struct {
		if found, ok := f.typ.FieldByName(name); ok && len(found.Index) == 1 { // a promoted field has another base
			return field[T]{f.offset + found.Offset, found.Type}
		}
	}
	return field[T]{}
}

// target returns the type that the field points to, or one without fields.
func (f field[T]) target() reflect.Type {
	if f.typ == nil || f.typ.Kind() != reflect.Pointer {
		return reflect.TypeFor[opaque]()
	}
	return f.typ.Elem()
}

func (f field[T]) found() bool { return f.typ != nil }

// found reports whether all these fields exist.
func found(fields ...interface{ found() bool }) bool {
	for _, f := range fields {
		if !f.found() {
			return false
		}
	}
	return true
}

// of returns the field's address in a struct. The field must exist.
func (f field[T]) of(base unsafe.Pointer) *T { return (*T)(unsafe.Add(base, f.offset)) }

// pointer returns the value of a field that is a pointer.
func (f field[T]) pointer(base unsafe.Pointer) unsafe.Pointer {
	return *(*unsafe.Pointer)(unsafe.Add(base, f.offset))
}

// value returns the field as a value that may be set.
func (f field[T]) value(base unsafe.Pointer) reflect.Value {
	return reflect.NewAt(f.typ, unsafe.Add(base, f.offset)).Elem()
}

// set assigns to the field, and reports whether it exists and takes a value of that type.
func (f field[T]) set(base unsafe.Pointer, value any) bool {
	if !f.found() || !reflect.TypeOf(value).AssignableTo(f.typ) {
		return false
	}
	f.value(base).Set(reflect.ValueOf(value))
	return true
}
