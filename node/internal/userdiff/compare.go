package userdiff

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdh"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/httpapi"
	"github.com/watchcast/watchcast/node/internal/rights"
)

// Two nodes compare a password with a Diffie-Hellman equality test. Each maps it to a point on
// P-256, and multiplies that by a new random number. The asking node then has both points multiplied
// by both numbers, and they are equal if the passwords are. Unlike a digest, no message lets anyone
// test a guess offline, and the nodes need no shared key. See ADR 17.

// Path is where a node compares users, on its Raft port.
const Path = "/v1/users"

const (
	usersPerRequest = 250
	maxRequestBytes = 1 << 20
	requestTimeout  = 2 * time.Second
)

// request holds the asking node's blinded passwords, by user.
type request map[string][]byte

type response struct {
	Node    string                `json:"node"`
	Cluster string                `json:"cluster"`
	Version string                `json:"version"` // see [rights.Definitions]
	Users   map[string]comparison `json:"users"`   // those in the request that the node has
}

type comparison struct {
	Rights string `json:"rights"`
	Salt   string `json:"salt,omitempty"` // see [rights.Password.Stored]
	Own    []byte `json:"own"`            // the responding node's password, blinded
	Yours  []byte `json:"yours"`          // the point in the request, blinded again
}

// verdict is how another node defines a user.
type verdict int

const (
	same          verdict = iota
	otherRights           // or it lacks the user
	otherPassword         // with the same rights
	otherHash             // it has another salt, or only one node has a hash, so the passwords may be equal
)

// Serve responds to another node's request at [Path].
func (c *Comparer) Serve(w http.ResponseWriter, r *http.Request) {
	var asked request
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes)).Decode(&asked) != nil {
		http.Error(w, "the body must map users to points", http.StatusBadRequest)
		return
	}
	own, key := c.o.Users(), newKey()
	answer := response{Node: c.o.ID, Cluster: c.o.Cluster(), Version: own.Version, Users: make(map[string]comparison)}
	for name, point := range asked {
		if user, ok := own.ByName[name]; ok {
			salt, stored := user.Password.Stored()
			answer.Users[name] = comparison{user.Rights, salt, blind(key, pointFor(name, stored)), blind(key, point)}
		}
	}
	httpapi.WriteJSON(w, http.StatusOK, answer)
}

// answer is the result of a comparison with one node.
type answer struct {
	ours, theirs string             // the versions that were compared
	verdicts     map[string]verdict // omits the users that are the same
}

// ask compares the users in own with those of a member. passwords holds the clear text of some,
// which settles the verdict otherHash.
func (c *Comparer) ask(ctx context.Context, member raft.Server, own rights.Definitions, passwords map[string]string) (*answer, error) {
	a := &answer{ours: own.Version, verdicts: make(map[string]verdict)}
	for names := range slices.Chunk(slices.Collect(maps.Keys(own.ByName)), usersPerRequest) {
		stored := make(map[string]string)
		for _, name := range names {
			_, stored[name] = own.ByName[name].Password.Stored()
		}
		theirs, equal, err := c.exchange(ctx, member, a, stored)
		if err != nil || a.theirs == "" { // a node without users has no opinion on them
			return a, err
		}
		rehashed := make(map[string]string)
		for _, name := range names {
			salt, _ := own.ByName[name].Password.Stored()
			password, known := passwords[name]
			switch other := theirs[name]; {
			case other.Rights != own.ByName[name].Rights:
				a.verdicts[name] = otherRights
			case equal[name]:
			case other.Salt == salt:
				a.verdicts[name] = otherPassword
			case known:
				rehashed[name] = rights.StoredAs(other.Salt, password)
			default:
				a.verdicts[name] = otherHash
			}
		}
		if len(rehashed) == 0 {
			continue
		}
		if _, equal, err = c.exchange(ctx, member, a, rehashed); err != nil {
			return nil, err
		}
		for name := range rehashed {
			if !equal[name] {
				a.verdicts[name] = otherPassword
			}
		}
	}
	return a, nil
}

// exchange sends one request, and reports for which users the member has stored the same password.
// It records the member's version in a.
func (c *Comparer) exchange(ctx context.Context, member raft.Server, a *answer, stored map[string]string) (theirs map[string]comparison, equal map[string]bool, err error) {
	key, asked := newKey(), make(request)
	for name, password := range stored {
		asked[name] = blind(key, pointFor(name, password))
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.o.timeout, requestTimeout))
	defer cancel()
	var r response
	if err := c.o.Client.Call(ctx, string(member.Address), http.MethodPost, Path, asked, &r); err != nil {
		return nil, nil, err
	}
	if r.Node != string(member.ID) || r.Cluster != c.o.Cluster() || a.theirs != "" && a.theirs != r.Version {
		return nil, nil, fmt.Errorf("another node is at the address of %s, or its users have just changed", member.ID)
	}
	a.theirs, equal = r.Version, make(map[string]bool)
	for name, other := range r.Users {
		equal[name] = other.Yours != nil && bytes.Equal(blind(key, other.Own), other.Yours)
	}
	return r.Users, equal, nil
}

func newKey() *ecdh.PrivateKey {
	key, err := ecdh.P256().GenerateKey(rand.Reader)
	if err != nil {
		panic(err) // crypto/rand does not fail
	}
	return key
}

// pointFor maps a user's password to the x coordinate of a point. Half of all numbers are one.
func pointFor(name, password string) []byte {
	x := sha256.Sum256(fmt.Appendf(nil, "watchcast user %q %q", name, password))
	for decompress(x[:]) == nil {
		x = sha256.Sum256(x[:])
	}
	return x[:]
}

// blind multiplies the point at x by a key, and returns its x coordinate. It returns nil if there is
// no such point.
func blind(key *ecdh.PrivateKey, x []byte) []byte {
	point, err := ecdh.P256().NewPublicKey(decompress(x))
	if err != nil {
		return nil
	}
	product, _ := key.ECDH(point) // cannot fail for a valid point of this curve
	return product
}

// decompress returns either of the two points at x in uncompressed form, or nil if there are none.
func decompress(x []byte) []byte {
	const compressed, uncompressed = 2, 4 // the first byte, from SEC 1
	_, y := elliptic.UnmarshalCompressed(elliptic.P256(), append([]byte{compressed}, x...))
	if y == nil {
		return nil
	}
	return slices.Concat([]byte{uncompressed}, x, y.FillBytes(make([]byte, len(x))))
}
