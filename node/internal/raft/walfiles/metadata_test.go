package walfiles

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/hashicorp/raft-wal/metadb"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestChecksumCoversAllMetadata: the database itself does not notice a flipped bit in a key or
// value.
func TestChecksumCoversAllMetadata(t *testing.T) {
	t.Parallel()
	for old, flipped := range map[string]string{
		`"MinIndex":1,`: `"MinIndex":3,`, CurrentTerm: "CurrentTero", CurrentTerm + "\x01": CurrentTerm + "\x00",
	} {
		dir, mark := threeSegments(t, &metadata{})
		editFile(t, filepath.Join(dir, metadb.FileName), func(data []byte) []byte { return bytes.ReplaceAll(data, []byte(old), []byte(flipped)) })
		_, err := Verify(dir, mark)
		wantError(t, flipped, err, "checksum does not match")
	}
}

// TestNewVoteForgetsThePreviousCandidate: after a crash, that candidate must not get the new term's
// vote.
func TestNewVoteForgetsThePreviousCandidate(t *testing.T) {
	t.Parallel()
	log := openVerified(t, t.TempDir(), datadir.LogMark{})
	must(t, log.Set([]byte(lastVoteCandidate), []byte("n2:7000")))
	before := log.Mark().Transaction
	must(t, log.SetUint64([]byte(LastVoteTerm), 3))
	if got, err := log.Get([]byte(lastVoteCandidate)); string(got) != noCandidate {
		t.Errorf("the candidate is %q, %v; want %q", got, err, noCandidate)
	}
	if n := log.Mark().Transaction - before; n != 1 {
		t.Errorf("the mark advanced by %d transactions, want 1", n)
	}
}

// TestCorruptPagesInMetadata: the next write would free or allocate pages outside the database.
func TestCorruptPagesInMetadata(t *testing.T) {
	t.Parallel()
	const leaf, freeList = 0x02, 0x10
	for want, c := range map[string]struct {
		kind byte
		at   int
	}{
		`page \d+ is corrupt`:           {leaf, 13},     // the number of overflow pages
		"list of free pages is corrupt": {freeList, 17}, // the first free page
	} {
		dir, _ := threeSegments(t, &metadata{})
		editFile(t, filepath.Join(dir, metadb.FileName), func(data []byte) []byte {
			for page := range slices.Chunk(data, os.Getpagesize()) {
				if page[8] == c.kind {
					page[c.at] ^= 1
				}
			}
			return data
		})
		_, err := readMetadata(dir)
		if !regexp.MustCompile(want).MatchString(fmt.Sprint(err)) {
			t.Errorf("error = %v, want %q", err, want)
		}
	}
}

// TestValidLeaf changes one byte of a root page that holds one empty, inline bucket.
func TestValidLeaf(t *testing.T) {
	const kind, count, keyOffset, keySize, valueSize, bucketKind = 8, 10, 20, 24, 28, 57
	intact := [80]byte{kind: 2, count: 1, keyOffset: 16, keySize: 1, valueSize: 32, bucketKind: 2}
	if !validLeaf(intact[:], true, nil) {
		t.Fatal("an intact page is invalid")
	}
	for name, changes := range map[string]map[int]byte{
		"a branch page":             {kind: 1},
		"too many elements":         {count: 9},
		"a gap before the key":      {keyOffset: 17, keySize: 0},
		"a value beyond the page":   {valueSize: 200},
		"a bucket without a header": {valueSize: 8},
		"a bucket without a page":   {valueSize: 17},
	} {
		page := intact
		for at, b := range changes {
			page[at] = b
		}
		if validLeaf(page[:], true, nil) {
			t.Errorf("%s counts as valid", name)
		}
	}
}
