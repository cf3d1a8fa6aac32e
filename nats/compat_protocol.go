package nats

import (
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// Deprecated: use the constants of the same names in package protocol.
const (
	DefaultWatchRoot = protocol.DefaultWatchRoot
	DefaultKVRoot    = protocol.DefaultKVRoot
	BeaconPeriod     = protocol.BeaconPeriod
	BeaconEvents     = protocol.BeaconEvents
	ChunkBytes       = protocol.ChunkBytes
	MaxOpenChunks    = protocol.MaxOpenChunks
	MaxOpenBytes     = protocol.MaxOpenBytes
	AckTime          = protocol.AckTime
	ListingTime      = protocol.ListingTime
)

// Deprecated: use the constants of the same names in package protocol.
const (
	HeaderOp        = protocol.HeaderOp
	HeaderRev       = protocol.HeaderRev
	HeaderPrev      = protocol.HeaderPrev
	HeaderTime      = protocol.HeaderTime
	HeaderBatch     = protocol.HeaderBatch
	HeaderMsgID     = protocol.HeaderMsgID
	HeaderIfRev     = protocol.HeaderIfRev
	HeaderTTL       = protocol.HeaderTTL
	HeaderRequestID = protocol.HeaderRequestID
	HeaderMinRev    = protocol.HeaderMinRev
	HeaderSince     = protocol.HeaderSince
	HeaderChunk     = protocol.HeaderChunk
	HeaderLast      = protocol.HeaderLast
	HeaderOldest    = protocol.HeaderOldest
)

// Ack is the message with which a node acknowledges a beacon.
//
// Deprecated: use [protocol.Ack].
type Ack = protocol.Ack

// Beacon is the message that the leader publishes regularly.
//
// Deprecated: use [protocol.Beacon].
type Beacon = protocol.Beacon

// Reset is the message with which the leader announces events that may be lost.
//
// Deprecated: use [protocol.Reset].
type Reset = protocol.Reset

// GoneError is the error of a since request that asks for a revision too far back.
//
// Deprecated: use [protocol.GoneError].
type GoneError = protocol.GoneError

// DecodeAck decodes an acknowledgement.
//
// Deprecated: use [protocol.DecodeAck].
func DecodeAck(m *nats.Msg) (Ack, error) { return protocol.DecodeAck(m) }

// DecodeBeacon decodes a beacon.
//
// Deprecated: use [protocol.DecodeBeacon].
func DecodeBeacon(m *nats.Msg) (Beacon, error) { return protocol.DecodeBeacon(m) }

// DecodeReset decodes a reset.
//
// Deprecated: use [protocol.DecodeReset].
func DecodeReset(m *nats.Msg) (Reset, error) { return protocol.DecodeReset(m) }

// KeyError turns the error for an invalid key into that of a request.
//
// Deprecated: use [protocol.KeyError].
func KeyError(err error) *Error { return protocol.KeyError(err) }

// InProcess returns the option that connects to a NATS server in the same process.
//
// Deprecated: use [protocol.InProcess].
func InProcess(broker nats.InProcessConnProvider) nats.Option { return protocol.InProcess(broker) }
