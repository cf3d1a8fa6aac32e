package rights

import (
	"crypto/sha256"

	"golang.org/x/crypto/bcrypt"
)

// Definitions is one version of a node's users, in the form that nodes compare. It is immutable.
type Definitions struct {
	Version string // random, so that it reveals nothing; empty without users
	ByName  map[string]Definition
}

// Definition is one user. An NKey's name is its public key.
type Definition struct {
	Rights   string    // a digest of its rights, as the file states them
	Password *Password // nil for an NKey
}

// Hash is a password in the form that the other members get. It is zero for an NKey.
type Hash struct {
	Bcrypt string `json:"bcrypt,omitempty"`
	// Clear is set if the file has the password in clear text. Bcrypt is then the hash of its
	// SHA-256 digest, because bcrypt reads only 72 bytes. It has the lowest cost, because a starting
	// node checks the hash of every user.
	Clear bool `json:"clear,omitempty"`
}

// Hash returns p for the other members. p may be nil. For a password in clear text, the first call
// takes about a millisecond.
func (p *Password) Hash() Hash {
	switch {
	case p == nil:
		return Hash{}
	case p.hashed:
		return Hash{Bcrypt: p.stored}
	}
	p.hashOnce.Do(func() {
		sum := sha256.Sum256([]byte(p.stored))
		p.hash, _ = bcrypt.GenerateFromPassword(sum[:], bcrypt.MinCost) // fails only for another length or cost
	})
	return Hash{Bcrypt: string(p.hash), Clear: true}
}

// Compare reports whether another member's hash is of the same password as p, which may be nil.
// known is false if only a check of the clear text can tell, at the cost of a login.
func (p *Password) Compare(other Hash) (same, known bool) {
	switch {
	case p == nil || other == Hash{}:
		return p == nil && other == Hash{}, true
	case !p.hashed && other.Clear:
		sum := sha256.Sum256([]byte(p.stored))
		return bcrypt.CompareHashAndPassword([]byte(other.Bcrypt), sum[:]) == nil, true
	}
	same = p.stored == other.Bcrypt
	return same, same
}

// Password returns the check for the password of which h is the hash.
func (h Hash) Password() *Password {
	p := NewPassword(h.Bcrypt)
	p.ofDigest = h.Clear
	return p
}
