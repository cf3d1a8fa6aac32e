package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Spool holds a backup while it is received and checked: in a file of the data directory, or in
// memory for a node without one.
type Spool struct {
	io.Reader
	file *os.File // nil for a node in memory
}

// Receive spools a backup from in until EOF. It fails if the backup exceeds limit bytes. d may be
// nil.
func (d *Dir) Receive(in io.Reader, limit int64) (_ *Spool, err error) {
	in = &boundedReader{in: in, left: limit, limit: limit}
	if d == nil {
		var b bytes.Buffer
		if _, err := b.ReadFrom(in); err != nil {
			return nil, fmt.Errorf("node: receive the backup: %w", err)
		}
		return &Spool{Reader: &b}, nil
	}
	f, err := os.CreateTemp(d.Path, SpoolPrefix+"*"+SpoolSuffix)
	if err != nil {
		return nil, fmt.Errorf("%w %s: cannot create a file for the backup: %w", errs.ErrDataDir, d.Path, err)
	}
	s := &Spool{Reader: f, file: f}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	if _, err := io.Copy(f, in); err != nil {
		return nil, fmt.Errorf("node: receive the backup: %w", err)
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("node: receive the backup: %w", err)
	}
	return s, nil
}

// Close removes the file.
func (s *Spool) Close() error {
	if s.file == nil {
		return nil
	}
	return errors.Join(s.file.Close(), os.Remove(s.file.Name()))
}

// SpoolPrefix and SpoolSuffix frame the names of spool files. Startup removes only files that have
// both, because an operator may keep backups with similar names here.
const (
	SpoolPrefix = "restore-"
	SpoolSuffix = ".part"
)

// dropSpools removes spool files left behind by a crash.
func (d *Dir) dropSpools() error {
	left, err := Named(d.Path, SpoolPrefix, SpoolSuffix)
	for _, path := range left {
		err = errors.Join(err, os.Remove(path))
	}
	return err
}

// boundedReader fails if the input exceeds limit bytes.
type boundedReader struct {
	in          io.Reader
	left, limit int64
}

func (r *boundedReader) Read(b []byte) (int, error) {
	if r.left < 0 {
		return 0, errs.BackupTooLarge(r.limit)
	}
	room := max(r.left, r.left+1) // one extra byte detects an oversized backup; max guards against overflow
	n, err := r.in.Read(b[:min(int64(len(b)), room)])
	r.left -= int64(n)
	if r.left < 0 && err == io.EOF {
		err = nil // the next call returns BackupTooLarge
	}
	return n, err
}
