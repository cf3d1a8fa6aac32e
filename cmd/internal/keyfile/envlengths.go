package keyfile

import (
	"hash/maphash"
	"strings"
)

// envLengths holds the lengths of the values in a .env file. A map of millions of names would take
// seconds and hundreds of megabytes, so it keeps hashes, and omits most names that no $ precedes.
type envLengths struct {
	seed       maphash.Seed
	referenced [1 << 16]bool // by the low bits of a hash
	lengths    map[uint64]int
}

func newEnvLengths(file string) *envLengths {
	l := &envLengths{seed: maphash.MakeSeed(), lengths: make(map[uint64]int)}
	for text := range strings.SplitSeq(file, "$") {
		name, _, _ := cutName(text)
		l.referenced[uint16(maphash.String(l.seed, name))] = true
	}
	return l
}

func (l *envLengths) set(name string, length int) {
	if hash := maphash.String(l.seed, name); l.referenced[uint16(hash)] {
		l.lengths[hash] = length
	}
}

func (l *envLengths) get(name string) (length int, ok bool) {
	length, ok = l.lengths[maphash.String(l.seed, name)]
	return length, ok
}
