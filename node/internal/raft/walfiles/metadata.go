package walfiles

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// metadata stores the list of segments, the term and the vote in raft-wal's database, and adds a
// checksum to every transaction. The checksum names its transaction, so it does not apply to a
// database that a release without checksums wrote last.
//
// WORKAROUND(hashicorp/raft-wal): use [metadb.BoltMetaDB] when it has checksums. Remove failed,
// here and in [segmentFiles], when raft-wal returns why it has no next segment. Version 0.4.1 only
// logs the reason.
type metadata struct {
	failed func(error) // called if the list of segments cannot be stored
	db     *bbolt.DB
	synced atomic.Uint64 // ID of a transaction that is on disk; normally the last one
}

var (
	segmentsBucket = []byte(metadb.MetaBucket)
	segmentsKey    = []byte(metadb.MetaKey)
	checksumKey    = []byte("checksum") // in segmentsBucket
	stableBucket   = []byte(metadb.StableBucket)
)

// Load implements [types.MetaStore].
func (m *metadata) Load(dir string) (state types.PersistentState, err error) {
	if m.db == nil {
		var creator metadb.BoltMetaDB // creates a missing database atomically
		_, err := creator.Load(dir)
		if err := errors.Join(exceptDirSync(err, dir), creator.Close()); err != nil {
			return state, datadir.Unsynced(err) // an existing one has been verified
		}
		if m.db, err = bbolt.Open(filepath.Join(dir, metadb.FileName), 0, nil); err != nil {
			return state, err
		}
	}
	err = m.db.View(func(tx *bbolt.Tx) error {
		m.synced.Store(uint64(tx.ID()))
		list := tx.Bucket(segmentsBucket)
		stored, actual := list.Get(checksumKey), checksumOf(tx)
		if bytes.HasPrefix(stored, actual[:8]) && !bytes.Equal(stored, actual) {
			return errors.New("its checksum does not match")
		}
		if data := list.Get(segmentsKey); data != nil {
			return json.Unmarshal(data, &state)
		}
		return nil
	})
	return state, err
}

// checksumOf returns the ID of a transaction in eight bytes, followed by the checksum of its
// content.
func checksumOf(tx *bbolt.Tx) []byte {
	sum := crc32.New(castagnoli)
	sum.Write(tx.Bucket(segmentsBucket).Get(segmentsKey))
	stable := tx.Bucket(stableBucket).Cursor()
	for key, value := stable.First(); key != nil; key, value = stable.Next() {
		sum.Write(key)
		sum.Write([]byte{0})
		sum.Write(value)
	}
	return sum.Sum(binary.BigEndian.AppendUint64(nil, uint64(tx.ID())))
}

// CommitState implements [types.MetaStore].
func (m *metadata) CommitState(state types.PersistentState) error {
	data, err := json.Marshal(state)
	if err == nil {
		err = m.put(segmentsBucket, map[string][]byte{string(segmentsKey): data})
	}
	if err != nil {
		m.failed(fmt.Errorf("store its list of segments: %w", err))
	}
	return datadir.Unsynced(err)
}

// GetStable implements [types.MetaStore].
func (m *metadata) GetStable(key []byte) (value []byte, err error) {
	err = m.db.View(func(tx *bbolt.Tx) error {
		value = bytes.Clone(tx.Bucket(stableBucket).Get(key))
		return nil
	})
	return value, err
}

// SetStable implements [types.MetaStore]. The transaction that stores a vote's term also replaces
// the previous candidate.
//
// WORKAROUND(hashicorp/raft#661): remove when Raft stores a vote atomically. Version 1.7.3 stores
// the term and then the candidate. After a crash between the two, it would grant the new term's
// vote to the previous candidate, without comparing their logs. With noCandidate, it denies every
// request in that term instead, which is safe in either order of the writes.
func (m *metadata) SetStable(key, value []byte) error {
	values := map[string][]byte{string(key): value}
	if string(key) == LastVoteTerm {
		values[lastVoteCandidate] = []byte(noCandidate)
	}
	return m.put(stableBucket, values)
}

func (m *metadata) put(bucket []byte, values map[string][]byte) error {
	return m.db.Update(func(tx *bbolt.Tx) error {
		id := uint64(tx.ID())
		tx.OnCommit(func() { m.synced.Store(id) })
		for key, value := range values {
			if err := tx.Bucket(bucket).Put([]byte(key), value); err != nil {
				return err
			}
		}
		return tx.Bucket(segmentsBucket).Put(checksumKey, checksumOf(tx))
	})
}

// Close implements [io.Closer].
func (m *metadata) Close() error {
	if m.db == nil {
		return nil
	}
	return m.db.Close()
}

// The keys under which Raft stores its term and its last vote.
const (
	CurrentTerm       = "CurrentTerm"
	LastVoteTerm      = "LastVoteTerm"
	lastVoteCandidate = "LastVoteCand"
)

// noCandidate is not the address of any node, because it has no port.
const noCandidate = "nobody"

// storedMetadata is what [readMetadata] found.
type storedMetadata struct {
	types.PersistentState
	transaction uint64
	hasTerm     bool
	sawElection bool // the term is past that of the bootstrap
}

// readMetadata reads and verifies the database in dir, without changing it.
//
// It works on a copy, and also writes to that. The database is memory-mapped, so a corrupt
// structure causes a panic or fault by the first write at the latest. Without this check, that
// would happen on one of Raft's goroutines.
func readMetadata(dir string) (found storedMetadata, err error) {
	path := filepath.Join(dir, metadb.FileName)
	if err := dropCache(path); err != nil {
		return found, err
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return found, err
	}
	if len(data) == 0 {
		return found, fmt.Errorf("%s is empty", metadb.FileName)
	}
	tmp := filepath.Join(dir, "check")
	if err := errors.Join(os.RemoveAll(tmp), os.Mkdir(tmp, 0o700)); err != nil {
		return found, datadir.Unsynced(err)
	}
	defer func() { err = errors.Join(err, datadir.Unsynced(os.RemoveAll(tmp))) }()
	path = filepath.Join(tmp, metadb.FileName)
	if err := os.WriteFile(path, data, 0o640); err != nil {
		return found, datadir.Unsynced(err)
	}
	err = Guard(metadb.FileName, func() error {
		db, err := bbolt.Open(path, 0, &bbolt.Options{NoSync: true, NoGrowSync: true})
		if err == nil {
			found, err = exercise(&metadata{db: db}, data)
			err = errors.Join(err, db.Close()) // not deferred: after a panic, it could wait for a lock forever
		}
		if errors.Is(err, syscall.EIO) { // the copy's content cannot cause that
			err = datadir.Unsynced(err)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", metadb.FileName, err)
		}
		return nil
	})
	return found, err
}

// exercise reads an open copy of the database, whose content is data, and then writes to it.
func exercise(m *metadata, data []byte) (found storedMetadata, err error) {
	if err := m.db.View(func(tx *bbolt.Tx) error { return checkPages(tx, data) }); err != nil {
		return found, err
	}
	if found.PersistentState, err = m.Load(""); err != nil {
		return found, err
	}
	term, err := m.GetStable([]byte(CurrentTerm))
	found.transaction, found.hasTerm = m.synced.Load(), term != nil
	found.sawElection = len(term) == 8 && binary.LittleEndian.Uint64(term) > 1
	for i := 0; i < 4 && err == nil; i++ { // the database reuses freed pages only after a few writes
		err = m.SetStable([]byte("check"), nil)
	}
	return found, err
}

// checkPages checks that all used and free pages are within the database. A write would otherwise
// exhaust the memory or the disk. [bbolt.Tx.Check] is not an option, because it faults on a
// goroutine of its own.
func checkPages(tx *bbolt.Tx, data []byte) error {
	size := tx.DB().Info().PageSize
	pages, free := int(tx.Size())/size, 0
	pageAt := func(id uint64) []byte { return data[min(int(min(id, uint64(pages)))*size, len(data)):] }
	if !validLeaf(pageAt(uint64(tx.Cursor().Bucket().Root())), true, pageAt) {
		return errors.New("its structure is corrupt")
	}
	for id := 2; id < pages; id++ { // the first two have checksums
		switch page, err := tx.Page(id); {
		case err != nil:
			return err
		case page.Type == "free":
			free++
		case page.OverflowCount < 0 || page.OverflowCount >= pages-id:
			return fmt.Errorf("page %d is corrupt", id)
		default:
			id += page.OverflowCount
		}
	}
	if free != tx.DB().Stats().FreePageN {
		return errors.New("its list of free pages is corrupt")
	}
	return nil
}

// validLeaf reports whether all keys and values of a page lie within it, and does the same for the
// buckets in the root page. The database follows their offsets with unsafe pointers, which crashes
// the garbage collector if one is wrong. With so few keys, there are no branch pages.
func validLeaf(page []byte, isRoot bool, pageAt func(id uint64) []byte) bool {
	const size, leaf = 16, 2 // of the page header, each element, and a bucket's header; the type of the page
	le := binary.LittleEndian
	if len(page) < size || le.Uint16(page[8:]) != leaf {
		return false
	}
	count := uint64(le.Uint16(page[10:]))
	end := size + count*size // the keys and values follow the elements without gaps
	for at := uint64(size); at <= count*size && end <= uint64(len(page)); at += size {
		key := at + uint64(le.Uint32(page[at+4:]))
		value := key + uint64(le.Uint32(page[at+8:]))
		next := value + uint64(le.Uint32(page[at+12:]))
		if key != end || next > uint64(len(page)) || isRoot && next < value+size {
			return false
		}
		if end = next; isRoot {
			bucket := page[value+size : next] // inline, unless it has a page
			if id := le.Uint64(page[value:]); id != 0 {
				bucket = pageAt(id)
			}
			if !validLeaf(bucket, false, nil) {
				return false
			}
		}
	}
	return end <= uint64(len(page))
}
