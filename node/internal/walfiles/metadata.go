package walfiles

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"sync/atomic"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// metadata stores the list of segments, the term and the vote in raft-wal's database, and adds a checksum to every
// transaction. The checksum names its transaction, so it lapses when an older release writes to the database.
//
// WORKAROUND(hashicorp/raft-wal): use [metadb.BoltMetaDB] when it has checksums. Remove failed, here and in
// [segmentFiles], when raft-wal returns why it has no next segment. Version 0.4.1 only logs the reason.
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
		if err := errors.Join(err, creator.Close()); err != nil {
			return state, err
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

// checksumOf returns the ID of a transaction in eight bytes, followed by the checksum of its content.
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
		err = m.put(segmentsBucket, segmentsKey, data)
	}
	if err != nil {
		m.failed(fmt.Errorf("store its list of segments: %w", err))
	}
	return err
}

// GetStable implements [types.MetaStore].
func (m *metadata) GetStable(key []byte) (value []byte, err error) {
	err = m.db.View(func(tx *bbolt.Tx) error {
		value = bytes.Clone(tx.Bucket(stableBucket).Get(key))
		return nil
	})
	return value, err
}

// SetStable implements [types.MetaStore].
func (m *metadata) SetStable(key, value []byte) error { return m.put(stableBucket, key, value) }

func (m *metadata) put(bucket, key, value []byte) error {
	return m.db.Update(func(tx *bbolt.Tx) error {
		id := uint64(tx.ID())
		tx.OnCommit(func() { m.synced.Store(id) })
		if err := tx.Bucket(bucket).Put(key, value); err != nil {
			return err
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
