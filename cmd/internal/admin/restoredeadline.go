package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/admin/archive"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// clusterTime is a point on a cluster's clock. Only readings whose era has the prefix are comparable
// with it.
type clusterTime struct {
	eraPrefix string
	time      time.Duration
}

func clusterTimeOf(b *fsm.Backup) clusterTime {
	epoch, at := b.Clock()
	return clusterTime{protocol.EraPrefix(b.Info().Cluster.ID, epoch), at}
}

// keepDeadline shortens the TTL of a put by the backup's age, so that the key expires when it
// originally would have. It fails if that has passed, or is unknown.
//
// The file's modification time says nothing about that age, because every copy has a new one.
func (f *restoreFlags) keepDeadline(ctx context.Context, put *nats.Operation) error {
	now, err := f.readClock(ctx, put.Key)
	if err != nil {
		return err
	}
	var age time.Duration
	switch named, hasTime := archive.Parse(filepath.Base(f.File)); {
	case strings.HasPrefix(now.Era, f.taken.eraPrefix):
		age = now.Time - f.taken.time
	case hasTime:
		age = time.Since(named.Time)
	default:
		why := "the backup is from another cluster or from before a full restore"
		if now.Era == "" {
			why = "the reply lacks the header " + protocol.HeaderClock
		}
		return &nats.Error{Code: nats.CodeBadRequest, Description: fmt.Sprintf(
			"%s has a TTL and may have expired: %s, and the file's name has no time; nothing was changed; "+
				"if the key is still valid, read it with get --backup, and write it with put --ttl", *f.Only, why)}
	}
	put.TTL = (put.TTL - max(0, age)).Truncate(time.Millisecond)
	if put.TTL <= 0 {
		return &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf(
			"%s has expired since the backup, so nothing was changed; to read its value, use get --backup", *f.Only)}
	}
	return nil
}

// readClock returns the leader's clock, or the zero value if its reply has none. Over NATS, that
// takes a read of a key.
func (f *restoreFlags) readClock(ctx context.Context, key string) (protocol.Reading, error) {
	if f.overNATS {
		if _, err := f.session.Get(ctx, key); err != nil && !errors.Is(err, nats.ErrNotFound) {
			return protocol.Reading{}, f.session.Explain(ctx, err)
		}
		return nats.Internal(private.Key{}).LastClock(f.session.Client), nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, stallTimeout, errStalled)
	defer cancel()
	resp, err := f.get(ctx, "/v1/clock")
	if err != nil {
		return protocol.Reading{}, causeOr(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusNoContent {
		_, err := f.keysError(resp)
		return protocol.Reading{}, err
	}
	f.clock.Observe(resp.Header.Get(protocol.HeaderClock))
	return f.clock.Last(), nil
}
