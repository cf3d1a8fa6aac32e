package rights

import (
	"encoding/base64"
	"strconv"

	"golang.org/x/crypto/bcrypt"
	//lint:ignore SA1019 bcrypt is built on Blowfish
	"golang.org/x/crypto/blowfish"
)

// Definitions is one version of a node's users, in the form that nodes compare. It is immutable.
type Definitions struct {
	Version string // random, so that it reveals nothing; empty without users
	ByName  map[string]Definition
}

// Definition is one user. An NKey's name is its public key.
type Definition struct {
	Rights   string    // a digest of its permissions
	Password *Password // nil for an NKey
}

// A bcrypt hash is a version such as "$2a$", a cost such as "10$", a salt and a checksum.
const (
	versionLength  = 4
	costLength     = 3
	saltLength     = 22
	checksumLength = 31
)

// Stored returns the password as the file has it, which is equal on two nodes if they have the same
// salt and password. salt includes the cost, and is empty unless the password is hashed. p may be
// nil.
func (p *Password) Stored() (salt, stored string) {
	switch {
	case p == nil:
		return "", ""
	case !p.hashed || len(p.stored) < versionLength+costLength+saltLength+checksumLength:
		return "", p.stored
	}
	stored = p.stored[versionLength:][:costLength+saltLength+checksumLength] // bcrypt ignores the rest
	return stored[:costLength+saltLength], stored
}

var bcryptBase64 = base64.NewEncoding("./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789").WithPadding(base64.NoPadding)

// StoredAs returns what [Password.Stored] returns for a password with that salt. Package bcrypt
// always chooses the salt itself.
func StoredAs(salt, password string) string {
	if len(salt) != costLength+saltLength {
		return password
	}
	cost, _ := strconv.Atoi(salt[:costLength-1])
	raw, _ := bcryptBase64.DecodeString(salt[costLength:])
	key := bcryptKey(password)
	cipher, err := blowfish.NewSaltedCipher(key, raw)
	if err != nil || len(raw) == 0 || cost < bcrypt.MinCost || cost > bcrypt.MaxCost {
		return "" // such a hash accepts no password
	}
	for range uint64(1) << cost {
		blowfish.ExpandKey(key, cipher)
		blowfish.ExpandKey(raw, cipher)
	}
	text := []byte("OrpheanBeholderScryDoubt") // what bcrypt encrypts, 64 times
	for at := 0; at < len(text); at += blowfish.BlockSize {
		for range 64 {
			cipher.Encrypt(text[at:], text[at:])
		}
	}
	return salt + bcryptBase64.EncodeToString(text[:len(text)-1])
}
