package fsm

import (
	"errors"
	"fmt"
	"io"
	"strings"
)

// NewerError means that a newer version of Watchcast wrote the data. It is not corrupt, but this version
// cannot read it. The error also wraps [ErrCorruptSnapshot] for a snapshot or backup, and [ErrBadCommand] for
// a command.
type NewerError struct {
	What  string // kind of data, such as "snapshot"
	Has   string // the unknown part, such as "format 2"
	Knows string // what this version supports instead, such as "format 1"

	kind error
}

func (e *NewerError) Error() string {
	return fmt.Sprintf("fsm: a newer version of watchcast wrote the %s: it has %s, and this binary supports %s; use the newer version", e.What, e.Has, e.Knows)
}

// Unwrap returns the error for data that cannot be read.
func (e *NewerError) Unwrap() error { return e.kind }

func newerFormat(what string, has, knows byte, kind error) error {
	return &NewerError{what, fmt.Sprint("format ", has), fmt.Sprint("format ", knows), kind}
}

// CheckFormat returns a [*NewerError] if in is a snapshot or backup of a newer format. It reads
// only the first bytes and does not check the rest.
func CheckFormat(in io.Reader) error {
	head := make([]byte, len(snapshotMagic)+1)
	if _, err := io.ReadFull(in, head); err != nil {
		return nil // too short; reading it will return an error
	}
	if newer, ok := errors.AsType[*NewerError](checkMagic(head)); ok {
		return newer
	}
	return nil
}

// packed has the programs that compress files, by the first bytes of what they write.
var packed = map[string]string{"\x1f\x8b": "gzip", "PK\x03\x04": "zip", "BZh": "bzip2", "\xfd7zXZ": "xz", "\x28\xb5\x2f\xfd": "zstd"}

// checkMagic checks the first bytes of a snapshot.
func checkMagic(b []byte) error {
	const version = len(snapshotMagic)
	switch {
	case string(b[:version]) != snapshotMagic:
		for begin, program := range packed {
			if strings.HasPrefix(string(b), begin) {
				return fmt.Errorf("it is not a snapshot of a watchcast store, but was compressed with %s; decompress it first", program)
			}
		}
		return errors.New("it is not a snapshot of a watchcast store")
	case b[version] > LatestFormat:
		return newerFormat("snapshot", b[version], LatestFormat, ErrCorruptSnapshot)
	case b[version] < FirstFormat:
		return fmt.Errorf("its format version is %d; this binary supports versions %d to %d", b[version], FirstFormat, LatestFormat)
	}
	return nil
}

// maxPlausible is the highest version, operation or field number that a later version is assumed to
// have, because these are assigned in order. Higher numbers count as damage. Log entries have no
// checksum that would show it.
const maxPlausible = 64

// newerCommand returns a [*NewerError] if the message is well-formed and complete, but has an
// operation or a field that only a later version can have written. f must be at its end. For any
// other message it returns nil.
func newerCommand(op uint64, f *fields) error {
	unknown := func(what string, n, known any) error {
		return &NewerError{"log entry", fmt.Sprint(what, " ", n), fmt.Sprint(what, "s 1 to ", known), ErrBadCommand}
	}
	switch last := f.num; {
	case op == 0 || op >= maxPlausible || last >= maxPlausible:
		return nil
	case op >= uint64(len(commandFields)):
		return unknown("operation", op, len(commandFields)-1)
	case last > lastField && commandFields[op].required&^f.seen == 0:
		return unknown("field", last, lastField)
	}
	return nil
}
