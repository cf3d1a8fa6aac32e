package protocol

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
)

// Limits of a [Report]. Names and reasons are cut to these numbers of characters.
const (
	MaxReportBytes  = 4096
	MaxReportName   = 63
	MaxReportReason = 300
)

// ReportState is what a consumer has done with the keys that its [Report] describes.
type ReportState string

// The states of a report.
const (
	ReportPending ReportState = "pending" // nothing has been applied yet, or the keys are on probation
	ReportOK      ReportState = "ok"      // the keys have taken effect
	ReportFailing ReportState = "failing" // the keys were rejected, or a health check fails
)

// Report is the JSON value of the key that a consumer holds to show which state it has applied. It
// is an ordinary value, which nodes do not interpret.
type Report struct {
	Name     string      `json:"name,omitempty"` // for display
	State    ReportState `json:"state"`
	Revision uint64      `json:"revision,omitempty"` // of the keys; only for display
	// Digests maps each pattern to the [Digest] of the keys that were applied or rejected. It is
	// empty in the report of a health check.
	Digests map[string]string `json:"digests"`
	Reason  string            `json:"reason,omitempty"` // of a failure, or why the report is still pending
	// UptimeMillis is how long the consumer had been running when it wrote the report, or 0 if that
	// is unknown. Readers subtract it from the time of the put, so the consumer's clock does not
	// matter.
	UptimeMillis int64 `json:"uptime_ms,omitempty"`
	// ProbationMillis, in a pending report, is how much longer the consumer may try its new keys
	// before it has a result. Readers extend their wait by that time.
	ProbationMillis int64 `json:"probation_ms,omitempty"`
	// Process is the same in all reports of a process, and differs between processes. Reports that
	// share it, their prefix and their name count as one consumer. A reporter sets it.
	Process string `json:"process,omitempty"`
	// Exited marks the last report of a consumer that has failed, and has left it to expire.
	Exited bool `json:"exited,omitempty"`
}

// Encode returns the JSON of r, with its name and reason as printable text within their limits.
func (r Report) Encode() []byte {
	r.Name, r.Reason = Printable(r.Name, MaxReportName), Printable(r.Reason, MaxReportReason)
	if r.Digests == nil {
		r.Digests = map[string]string{}
	}
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false) // most patterns end with >
	encoder.Encode(r)            // cannot fail for these types
	return []byte(strings.TrimSuffix(b.String(), "\n"))
}

// maxMillis is over 30 years, and fits in a [time.Duration].
const maxMillis = 1e12

// parseMillis returns 0 for anything but a plausible duration.
func parseMillis(raw json.RawMessage) (millis int64) {
	if json.Unmarshal(raw, &millis) != nil || millis < 0 || millis > maxMillis {
		return 0
	}
	return millis
}

var digestSyntax = regexp.MustCompile(`^(0|[1-9][0-9]*)-[0-9a-f]{8}$`)

// ParseReport decodes the value of a key under prefix. The name and the reason of the result are
// single lines of printable text within their limits. The error never quotes the value.
func ParseReport(prefix string, value []byte) (Report, error) {
	if len(value) > MaxReportBytes {
		return Report{}, fmt.Errorf("the report is larger than %d bytes", MaxReportBytes)
	}
	var fields map[string]json.RawMessage // a struct would match names in any case, which the web UI does not
	if !utf8.Valid(value) || json.Unmarshal(value, &fields) != nil || fields == nil {
		return Report{}, errors.New("the report is not a JSON object")
	}
	var r Report
	for _, field := range []struct {
		name   string
		target any
	}{{"name", &r.Name}, {"state", &r.State}, {"revision", &r.Revision}, {"digests", &r.Digests}, {"reason", &r.Reason}} {
		if raw, ok := fields[field.name]; ok && json.Unmarshal(raw, field.target) != nil {
			return Report{}, fmt.Errorf("the field %s has the wrong type", field.name)
		}
	}
	// These are optional hints, so a value of another type is no error.
	r.UptimeMillis = parseMillis(fields["uptime_ms"])
	if r.State == ReportPending {
		r.ProbationMillis = parseMillis(fields["probation_ms"])
	}
	_ = json.Unmarshal(fields["process"], &r.Process)
	r.Exited = string(fields["exited"]) == "true"
	switch {
	case r.State != ReportOK && r.State != ReportFailing && r.State != ReportPending:
		return Report{}, errors.New("the state is not ok, failing or pending")
	case r.Digests == nil && r.State != ReportPending: // a misspelled field must not pass for a health report
		return Report{}, errors.New("the field digests is missing")
	}
	for pattern, digest := range r.Digests {
		if !digestSyntax.MatchString(digest) || fanout.CheckPattern(pattern) != nil || CanMatchUnder(pattern, prefix) {
			return Report{}, errors.New("a digest or its pattern is invalid")
		}
	}
	r.Name, r.Reason = Printable(r.Name, MaxReportName), Printable(r.Reason, MaxReportReason)
	return r, nil
}

// Printable returns the first limit characters of text, on one line and without control characters.
func Printable(text string, limit int) string {
	var kept []rune
	for _, c := range text {
		switch {
		case len(kept) == limit:
			return string(kept)
		case c == '\n' || c == '\r' || c == '\t':
			c = ' '
		case !unicode.IsGraphic(c):
			c = unicode.ReplacementChar
		}
		kept = append(kept, c)
	}
	return string(kept)
}

// maxReportPrefix leaves room in a key for the consumer's name and process.
const maxReportPrefix = fanout.MaxKeyBytes - 2*MaxReportName

// CheckReportPrefix returns an error unless a consumer of patterns can report under prefix, which
// is a key in subject form.
func CheckReportPrefix(prefix string, patterns ...string) error {
	if _, err := fanout.ParseSubjectForm(prefix); err != nil || fanout.CheckPattern(prefix+".>") != nil || len(prefix) > maxReportPrefix {
		return fmt.Errorf("%q is not a valid report prefix; pass a key without wildcards, such as status.web", prefix)
	}
	largest := Report{Digests: make(map[string]string)}
	for _, pattern := range patterns {
		if CanMatchUnder(pattern, prefix) {
			return fmt.Errorf("the pattern %q matches the reports under %s, so each report would cause another; choose a prefix outside it",
				pattern, prefix)
		}
		largest.Digests[pattern] = "16777216-00000000"
	}
	if len(largest.Encode()) > MaxReportBytes/2 { // the other half is for the name and the reason
		return errors.New("the patterns do not fit in a report; use fewer or shorter ones")
	}
	return nil
}

// CanMatchUnder reports whether pattern can match a key under prefix.
func CanMatchUnder(pattern, prefix string) bool {
	tokens, fixed := strings.Split(pattern, "."), strings.Split(prefix, ".")
	for i, token := range tokens {
		switch {
		case token == ">" || i == len(fixed):
			return true
		case token != "*" && token != fixed[i]:
			return false
		}
	}
	return false
}

// Digest identifies a set of keys by the last write to each. A key's revision and time identify
// that write in any cluster, so digests remain comparable after a restore. Values are omitted, so
// that a report reveals nothing about a secret.
//
// The zero value is the digest of no keys.
type Digest struct {
	Keys int
	Sum  uint32 // of the [WriteChecksum] of each key
}

// DigestOf returns the digest of a mirror's state.
func DigestOf(s *fanout.State) Digest { return digestOf(s.All()) }

// Digests returns [Report.Digests] for a state of the keys that match pattern, or of layers.
func Digests(pattern string, s *fanout.State) map[string]string {
	digests := make(map[string]string)
	for pattern, keys := range fanout.Internal(private.Key{}).ByPattern(s, pattern) {
		digests[pattern] = digestOf(keys).String()
	}
	return digests
}

func digestOf(keys iter.Seq[*fanout.Event]) (d Digest) {
	text := make([]byte, 0, usualWriteBytes)
	for e := range keys {
		text = appendWrite(text[:0], e)
		d.Keys++
		d.Sum += crc32.ChecksumIEEE(text)
	}
	return d
}

// String returns the digest as it appears in a report.
func (d Digest) String() string { return fmt.Sprintf("%d-%08x", d.Keys, d.Sum) }

// WriteChecksum returns the CRC-32 of a put's key, revision and time, spelled as in the HTTP API
// and separated by spaces.
func WriteChecksum(e *fanout.Event) uint32 {
	return crc32.ChecksumIEEE(appendWrite(make([]byte, 0, usualWriteBytes), e))
}

const usualWriteBytes = 128

// appendWrite appends the text that [WriteChecksum] covers.
func appendWrite(text []byte, e *fanout.Event) []byte {
	text = append(text, fanout.SubjectForm(e.Key)...)
	text = append(strconv.AppendUint(append(text, ' '), e.Revision, 10), ' ')
	if !e.Time.IsZero() {
		text = e.Time.UTC().AppendFormat(text, time.RFC3339Nano)
	}
	return text
}
