package datadir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// recordFormat is the format of the JSON records in the data directory. Format 1 is implicit. A
// record that the previous release would misinterpret must contain "format": 2. New fields that it
// can safely ignore need no new format.
const recordFormat = 1

// checkRecord rejects a record in a newer format. The caller reports any other problem with it.
func checkRecord(path string, data []byte) error {
	var r struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(data, &r); err != nil || r.Format <= recordFormat {
		return nil
	}
	return newer(filepath.Dir(path), &fsm.NewerError{
		What: "file " + filepath.Base(path), Has: fmt.Sprint("format ", r.Format), Knows: fmt.Sprint("format ", recordFormat),
	})
}

const checksumField = "crc"

var errChecksum = errors.New("its checksum does not match")

// encodeRecord returns a record as a JSON object with a checksum. Stored records may lack one.
func encodeRecord(record any) ([]byte, error) {
	data, err := json.Marshal(record)
	if err != nil {
		return nil, err
	}
	_, sum, err := checksums(data)
	return fmt.Appendf(data[:len(data)-1], ",%q:%s}", checksumField, sum), err
}

// decodeRecord decodes a record, and verifies its checksum if it has one.
func decodeRecord(data []byte, record any) (verified bool, err error) {
	if err := json.Unmarshal(data, record); err != nil {
		return false, err
	}
	stored, actual, err := checksums(data)
	if err == nil && stored != "" && stored != actual {
		err = errChecksum
	}
	return stored != "" && err == nil, err
}

// checksums returns the checksum in a JSON object, if any, and that of its other fields.
func checksums(data []byte) (stored, actual string, err error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(data, &fields); err != nil {
		return "", "", err
	}
	stored = string(fields[checksumField])
	delete(fields, checksumField)
	data, err = json.Marshal(fields) // sorted, and without spaces
	return stored, fmt.Sprint(crc32.ChecksumIEEE(data)), err
}

const admitted = "taken in\n" // content of the join file once the node is a member

// JoinFile returns the path of the file that exists during a join, from before the first request
// until the node has its intended role. Without it, a voter that was later demoted would request
// its vote again after a restart. The content records whether the node is a member yet.
func (d *Dir) JoinFile() string { return filepath.Join(d.Path, "joining") }

// Joining reports whether a join is in progress. d may be nil, here and in the methods below.
func (d *Dir) Joining() bool {
	if d == nil {
		return false
	}
	_, err := os.Stat(d.JoinFile())
	return err == nil
}

// BeginJoin records that the node is about to ask for membership.
func (d *Dir) BeginJoin() error {
	if d == nil {
		return nil
	}
	if err := replaceFile(d.JoinFile(), nil, true); err != nil {
		return fmt.Errorf("%w %s: %w", errs.ErrDataDir, d.Path, err)
	}
	return nil
}

// RecordAdmitted records that the node is a member, though its join is not finished.
func (d *Dir) RecordAdmitted() error {
	if d == nil {
		return nil
	}
	if err := replaceFile(d.JoinFile(), []byte(admitted), true); err != nil {
		return fmt.Errorf("%w %s: %w", errs.ErrDataDir, d.Path, err)
	}
	return nil
}

// Admitted reports whether RecordAdmitted was called during this join.
func (d *Dir) Admitted() bool {
	if d == nil {
		return false
	}
	data, err := os.ReadFile(d.JoinFile())
	return err == nil && string(data) == admitted
}

// EndJoin records that the join is complete or was abandoned.
func (d *Dir) EndJoin() error {
	if d == nil {
		return nil
	}
	if err := os.Remove(d.JoinFile()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w %s: %w", errs.ErrDataDir, d.Path, err)
	}
	return nil
}

func (d *Dir) stopRecordPath() string { return filepath.Join(d.Path, "stopped") }

// RecordStop records that another cluster has the better claim to this node, and returns the error
// that stops it. Without the record, a supervisor would restart the node, and it would serve until
// it met that cluster again. The file is not synced, because the node is still serving. d may be
// nil.
func (d *Dir) RecordStop(why string) error {
	if d != nil {
		err := replaceFile(d.stopRecordPath(), []byte(why+"\n"), false)
		if err == nil {
			return d.stoppedError(why)
		}
		why += fmt.Sprintf("; do not restart it on this directory, in which the reason cannot be recorded: %v", err)
	}
	return fmt.Errorf("%w: %s", errs.ErrOtherCluster, why)
}

// CheckStopped returns the error of [Dir.RecordStop] again, until an operator deletes the record.
func (d *Dir) CheckStopped() error {
	if _, err := os.Stat(d.stopRecordPath()); err != nil {
		return nil
	}
	text, _ := os.ReadFile(d.stopRecordPath()) // the file counts even without its reason
	why, _, _ := strings.Cut(string(text), "\n")
	return d.stoppedError(cmp.Or(why, "this node has stopped in favor of another cluster"))
}

func (d *Dir) stoppedError(why string) error {
	return fmt.Errorf("%w: %s; to use this directory anyway, stop the other cluster's nodes and delete %s", errs.ErrOtherCluster, why, d.stopRecordPath())
}

func (d *Dir) routes() string { return filepath.Join(d.Path, "routes") }

// Routes returns the addresses that [Dir.RecordRoutes] saved. It returns nil if the record is
// missing or unreadable, because the NATS servers can also connect without it. d may be nil.
func (d *Dir) Routes() (addresses map[string]string) {
	if d == nil {
		return nil
	}
	if text, err := os.ReadFile(d.routes()); err != nil || json.Unmarshal(text, &addresses) != nil {
		return nil
	}
	return addresses
}

// RecordRoutes saves the route addresses of the other members' NATS servers, by node ID. d may be
// nil.
func (d *Dir) RecordRoutes(addresses map[string]string) error {
	if d == nil {
		return nil
	}
	text, err := json.Marshal(addresses)
	if err != nil {
		return err
	}
	return replaceFile(d.routes(), text, true)
}
