package deploy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// recordStore reads and writes the records for the deploy of one prefix.
type recordStore struct {
	session *connect.Session
	root    string

	// Set by load.
	position clusterid.Position
	stored   []byte   // the prefix's own record; nil if there is none
	newest   uint64   // revision of the newest record of root, or of a prefix above or under it
	unused   []string // the other prefixes under the lock that have a record, but no keys

	last    []byte // the record as this deploy last wrote it
	written uint64 // revision of that write
	denied  error  // why the user may not read or write it; asking again would only fill the nodes' logs
}

// load returns the records that count.
func (s *recordStore) load(ctx context.Context) (records, error) {
	all := records{root: s.root, hasKeys: true, byPrefix: make(map[string]record)}
	list, err := s.session.Client.List(ctx, s.pattern())
	if err != nil {
		return all, s.failure("read", err)
	}
	s.position, _ = clusterid.ParsePosition(list.Position()) // the client has formatted it
	found := map[string]nats.Change{s.root: {}}
	err = request.VisitAll(list, func(c nats.Change) error {
		if prefix, ok := deploykey.PrefixOf(c.Key); ok {
			found[prefix] = c
		}
		return nil
	})
	if err == nil {
		s.unused, err = s.withoutKeys(ctx, slices.Sorted(maps.Keys(found)))
	}
	if err != nil {
		return all, err
	}
	s.stored, s.newest = found[s.root].Value, 0
	all.hasKeys = !slices.Contains(s.unused, s.root)
	s.unused = slices.DeleteFunc(s.unused, func(prefix string) bool { return prefix == s.root })
	for prefix, c := range found {
		if !s.isRelated(prefix) {
			continue
		}
		s.newest = max(s.newest, c.Revision)
		if r, ok := parseRecord(c); ok && all.hasKeys && !slices.Contains(s.unused, prefix) {
			if ok, err = s.hasOurRevisions(ctx, r, c); ok {
				all.byPrefix[prefix], err = s.settle(ctx, prefix, r)
			}
			if err != nil {
				return all, err
			}
		}
	}
	return all, nil
}

func parseRecord(stored nats.Change) (r record, ok bool) {
	hasNull := func(r record) bool { return slices.Contains(slices.Collect(maps.Values(r.Audiences)), nil) }
	ok = json.Unmarshal(stored.Value, &r) == nil && r.Revision <= stored.Revision
	return r, ok && !hasNull(r) && (r.Writing == nil || !hasNull(r.Writing.Then))
}

// hasOurRevisions reports whether a record is from this cluster, or from the backup that it was
// recovered from. An import copies a record later, and a restore discards its revisions.
func (s *recordStore) hasOurRevisions(ctx context.Context, r record, stored nats.Change) (bool, error) {
	if r.Cluster == s.position.Cluster {
		return true, nil
	}
	client := s.session.Client
	err := request.WholeLookup(client, s.pattern()).Since(ctx, stored.Revision, func(nats.Change) error { return nil })
	if gone, ok := errors.AsType[*protocol.GoneError](err); ok && stored.Time.Before(gone.Restored) {
		_, err = client.GetAt(ctx, stored.Key, r.Revision)
		if err == nil || isUnknowable(err) {
			return !errors.As(err, new(*protocol.GoneError)), nil
		}
	}
	if isUnknowable(err) {
		return false, nil
	}
	return false, err
}

// pattern matches all records under the lock.
func (s *recordStore) pattern() string {
	return fanout.SubjectForm(deploykey.Lock(s.root)) + ".record.>"
}

func (s *recordStore) isRelated(prefix string) bool {
	return prefix == s.root || isUnder(prefix, s.root) || isUnder(s.root, prefix)
}

// withoutKeys returns the prefixes that have no keys, among those that the user may read.
func (s *recordStore) withoutKeys(ctx context.Context, prefixes []string) (unused []string, _ error) {
	mayReadAll := len(prefixes) == 1 || s.session.MayRead(ctx, firstToken(s.root))
	prefixes = slices.DeleteFunc(prefixes, func(prefix string) bool { return !mayReadAll && prefix != s.root && !isUnder(prefix, s.root) })
	isEmpty := make([]bool, len(prefixes))
	err := request.InParallel(len(prefixes), func(i int) error {
		list, err := s.session.Client.List(ctx, fanout.SubjectForm(prefixes[i])+".>", nats.Internal(private.Key{}).WithoutValues())
		if err == nil {
			err = request.VisitAll(list, func(nats.Change) error { return request.ErrEnough })
		}
		if isEmpty[i] = err == nil; isEmpty[i] || errors.Is(err, request.ErrEnough) || prefixes[i] != s.root && isUnknowable(err) {
			return nil
		}
		return err
	})
	for i, prefix := range prefixes {
		if isEmpty[i] {
			unused = append(unused, prefix)
		}
	}
	return unused, err
}

func firstToken(key string) string {
	token, _, _ := strings.Cut(key, ".")
	return token
}

// settle returns the record after its announced write if the history shows that write, and otherwise
// the record before it. At worst, the write's keys then conflict, which loses nothing.
func (s *recordStore) settle(ctx context.Context, prefix string, r record) (record, error) {
	w := r.Writing
	if r = r.at(0); w == nil {
		return r, nil
	}
	key, err := fanout.ParseSubjectForm(w.Key)
	if err != nil || !isUnder(key, prefix) {
		return record{}, nil
	}
	versions, err := s.session.Client.History(ctx, key)
	if err != nil && !isUnknowable(err) {
		return r, err
	}
	for _, v := range slices.Backward(versions) { // oldest first
		if v.Revision <= w.After {
			continue
		}
		if v.Kind != nats.VersionTTL && w.describes(v) && s.isAuthorOf(ctx, prefix, v.Author.Name) {
			return w.Then.at(v.Revision), nil
		}
		break
	}
	return r, nil
}

// isAuthorOf reports whether the last write of a prefix's record can be by an author.
func (s *recordStore) isAuthorOf(ctx context.Context, prefix, author string) bool {
	versions, err := s.session.Client.History(ctx, deploykey.Record(prefix))
	return err != nil || len(versions) == 0 || versions[0].Author.Name == author
}

var errLockLost = errors.New("the lock was lost")

// save writes the prefix's record, and deletes those of the replaced prefixes.
func (s *recordStore) save(ctx context.Context, held *lock.Lock, r record, replaced ...string) error {
	r.Cluster = s.position.Cluster
	value, _ := json.Marshal(r) // cannot fail for these types
	if bytes.Equal(value, s.last) && len(replaced) == 0 {
		return nil
	}
	return s.apply(ctx, held, nats.Operation{Value: value}, replaced)
}

// restore takes back the record of a deploy that has written nothing.
func (s *recordStore) restore(ctx context.Context, held *lock.Lock) error {
	if s.written == 0 {
		return nil
	}
	return s.apply(ctx, held, nats.Operation{Value: s.stored, Delete: s.stored == nil}, nil)
}

// apply fails with errLockLost unless the lock is still held.
func (s *recordStore) apply(ctx context.Context, held *lock.Lock, own nats.Operation, replaced []string) error {
	if held.Context().Err() != nil {
		return errLockLost
	}
	if s.denied != nil {
		return s.denied
	}
	client := s.session.Client
	own.Key = deploykey.Record(s.root)
	revision, err := client.Batch(ctx, append(deletesOf(replaced), own, held.Held()))
	if request.Rejected(err, nats.ErrRequestForbidden) { // the user may still send puts and deletes
		if own.Delete {
			revision, err = client.Delete(ctx, own.Key)
		} else {
			revision, err = client.Put(ctx, own.Key, own.Value)
		}
	}
	switch {
	case err == nil:
		s.written, s.last = revision, own.Value
		return nil
	case request.Rejected(err, nats.ErrConflict):
		return errLockLost
	}
	return s.failure("write", err)
}

// failure describes an error of reading or writing the prefix's record.
func (s *recordStore) failure(verb string, err error) error {
	key := fanout.SubjectForm(deploykey.Record(s.root))
	if !errors.Is(err, nats.ErrRequestForbidden) {
		return kverr.New(fmt.Sprintf("cannot %s the deploy's record, %s: %s", verb, key, connect.ErrorText(err)), err)
	}
	s.denied = kverr.New(fmt.Sprintf("this user may not %s the deploy's record, %s; add %q to the prefixes that it may %[1]s",
		verb, key, fanout.SubjectForm(deploykey.Lock(s.root))), nats.ErrRequestForbidden)
	return s.denied
}

// deleteUnused deletes the records of other prefixes that have no keys, as after a pull request's
// preview. A failure only leaves them to the next deploy.
func (s *recordStore) deleteUnused(ctx context.Context, held *lock.Lock) {
	for prefixes := range slices.Chunk(s.unused, nats.MaxOperations-1) {
		if _, err := s.session.Client.Batch(ctx, append(deletesOf(prefixes), held.Held())); err != nil {
			return
		}
	}
}

func deletesOf(prefixes []string) (operations []nats.Operation) {
	for _, prefix := range prefixes {
		operations = append(operations, nats.Operation{Key: deploykey.Record(prefix), Delete: true})
	}
	return operations
}
