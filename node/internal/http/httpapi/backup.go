package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// /v1/backup is the state of the cluster as one document: GET reads it, PUT replaces it. It is PUT
// and not POST because a web page cannot have a browser send a PUT to another site.
const (
	backupStart = 10 * time.Second // limit for finding the leader and confirming its leadership
	backupStall = 30 * time.Second // limit for each read from, or write to, the client
)

// errBackupStart is the cause when a backup does not start within backupStart: there is no leader,
// or the node has not reached the requested revision.
var errBackupStart = fmt.Errorf("the backup did not start within %v; retry, or try another node; if quorum is permanently lost, --stale saves a node's local state: %w", backupStart, context.DeadlineExceeded)

// Headers of a backup over HTTP.
const (
	headerBackupCluster  = "Watchcast-Cluster"
	headerBackupRevision = "Watchcast-Revision"
	headerBackupKeys     = "Watchcast-Keys"
	headerBackupTerm     = "Watchcast-Term" // set only if the backup may have entries that are not committed
)

// Restored is the result of [Backend.Restore], and the body of the response.
type Restored struct {
	Cluster        string `json:"cluster"` // ID of the cluster that was restored
	Revision       uint64 `json:"revision"`
	Keys           int    `json:"keys"`
	Skipped        int    `json:"skipped,omitempty"` // the backup's other keys
	BackupCluster  string `json:"backup_cluster"`
	BackupRevision uint64 `json:"backup_revision"`
}

// backup streams the state. If it is interrupted, the connection closes and the backup lacks its
// checksum.
func (s *Server) backup(w http.ResponseWriter, r *http.Request) {
	stale, minRevision, err := backupOptions(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), backupStart, errBackupStart)
	b, term, err := s.backend.Capture(ctx, stale, minRevision)
	cancel()
	if err != nil {
		s.fail(w, err)
		return
	}
	info := b.Info()
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", fmt.Sprintf(`attachment; filename="watchcast-%d.backup"`, info.Revision))
	h.Set(headerBackupCluster, info.Cluster.ID)
	h.Set(headerBackupRevision, strconv.FormatUint(info.Revision, 10))
	h.Set(headerBackupKeys, strconv.Itoa(info.Keys))
	if term > 0 {
		h.Set(headerBackupTerm, strconv.FormatUint(term, 10))
	}
	if r.Method == http.MethodHead {
		return
	}
	err = s.backend.WriteBackup(r.Context(), b, stall.NewWriter(w, backupStall))
	if err != nil {
		s.options.Logger.Warn("a backup was interrupted", "remote", r.RemoteAddr, "error", err)
		panic(http.ErrAbortHandler) // closes the connection, so that the client does not take this for the end of the backup
	}
}

// backupOptions parses ?stale and ?min_revision. It rejects unknown parameters, because ignoring a
// misspelled min_revision could return a backup that is too old.
func backupOptions(r *http.Request) (stale bool, minRevision uint64, err error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return false, 0, fmt.Errorf("the parameters are malformed: %w; the supported ones are stale and min_revision, as in ?stale&min_revision=7", err)
	}
	for name, values := range query {
		if name != "stale" && name != "min_revision" {
			return false, 0, fmt.Errorf("unknown parameter %q; the supported ones are stale and min_revision", name)
		}
		if len(values) > 1 {
			return false, 0, fmt.Errorf("%s appears %d times; pass it once", name, len(values))
		}
	}
	stale = query.Has("stale")
	if text := query.Get("stale"); text != "" {
		if stale, err = strconv.ParseBool(text); err != nil {
			return false, 0, fmt.Errorf("stale is %q; use true or false, or no value for true", text)
		}
	}
	if !stale {
		if query.Has("min_revision") {
			return false, 0, errors.New("min_revision applies only to stale backups; add stale")
		}
		return false, 0, nil
	}
	if query.Has("min_revision") {
		text := query.Get("min_revision")
		if minRevision, err = strconv.ParseUint(text, 10, 64); err != nil {
			return false, 0, fmt.Errorf("min_revision is %q; use a revision", text)
		}
	}
	return true, minRevision, nil
}

// restore replaces the state of the cluster with the backup in the body.
func (s *Server) restore(w http.ResponseWriter, r *http.Request) {
	// Check before reading the body, so that a client with "Expect: 100-continue" need not send it
	// in vain.
	ctx, cancel := context.WithTimeoutCause(r.Context(), backupStart, errBackupStart)
	err := s.backend.Lead(ctx)
	cancel()
	if err == nil && r.ContentLength > s.options.MaxRestore {
		err = errs.BackupTooLarge(s.options.MaxRestore)
	}
	if err != nil {
		s.fail(w, err)
		return
	}
	restored, err := s.backend.Restore(r.Context(), &deadlineReader{r.Body, http.NewResponseController(w)})
	if err != nil {
		s.options.Logger.Warn("cannot restore a backup", "remote", r.RemoteAddr, "error", err)
		s.fail(w, err)
		return
	}
	s.options.Restored(r, restored.Revision)
	errs.WriteJSON(w, http.StatusOK, restored)
}

// fail responds with an error as text.
func (s *Server) fail(w http.ResponseWriter, err error) {
	http.Error(w, errs.Text(err), s.options.Code(err))
}

// deadlineReader fails if the client sends no data for backupStall. Unlike [stall.NewReader], it
// leaves a deadline behind, which limits the server's own read of a body that was rejected halfway.
type deadlineReader struct {
	r       io.Reader
	control *http.ResponseController
}

func (m *deadlineReader) Read(b []byte) (int, error) {
	if err := m.control.SetReadDeadline(time.Now().Add(backupStall)); err != nil {
		return 0, err
	}
	n, err := m.r.Read(b)
	// From here on, the server reads only to detect a disconnect. After any other error it reads
	// the rest of the body before it responds, so the deadline must stay.
	if err == io.EOF {
		m.control.SetReadDeadline(time.Time{}) // an error means that the connection is gone
	}
	return n, err
}
