package walfiles

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// CurrentTerm is the key under which Raft stores its term.
const CurrentTerm = "CurrentTerm"

// storedMetadata is what [readMetadata] found.
type storedMetadata struct {
	types.PersistentState
	transaction uint64
	hasTerm     bool
	sawElection bool // the term is past that of the bootstrap
}

// readMetadata reads and verifies the database in dir, without changing it.
//
// It works on a copy, and also writes to that. The database is memory-mapped, so a corrupt structure causes a panic or
// fault by the first write at the latest. Without this check, that would happen on one of Raft's goroutines.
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
	if err := errors.Join(os.RemoveAll(tmp), os.Mkdir(tmp, 0o750)); err != nil {
		return found, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	path = filepath.Join(tmp, metadb.FileName)
	if err := os.WriteFile(path, data, 0o640); err != nil {
		return found, err
	}
	err = Guard(metadb.FileName, func() error {
		db, err := bbolt.Open(path, 0, &bbolt.Options{NoSync: true, NoGrowSync: true})
		if err == nil {
			found, err = exercise(&metadata{db: db}, data)
			err = errors.Join(err, db.Close()) // not deferred: after a panic, it could wait for a lock forever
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

// checkPages checks that all used and free pages are within the database. A write would otherwise exhaust the memory or
// the disk. [bbolt.Tx.Check] is not an option, because it faults on a goroutine of its own.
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

// validLeaf reports whether all keys and values of a page lie within it, and does the same for the buckets in the root
// page. The database follows their offsets with unsafe pointers, which crashes the garbage collector if one is wrong.
// With so few keys, there are no branch pages.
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
