package protocol

import (
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// The expected value comes from Python's zlib.crc32. Clients in other languages must reach it too.
func TestDigest(t *testing.T) {
	d := Digest{Keys: 2}
	d.Sum += WriteChecksum(&fanout.Event{Key: "app.color", Revision: 5, Time: time.Date(2026, 12, 19, 23, 30, 1, 5e8, time.UTC)})
	d.Sum += WriteChecksum(&fanout.Event{Key: "app.a b", Revision: 812, Time: time.Date(2026, 12, 19, 23, 30, 2, 123456789, time.UTC)})
	if got, want := d.String(), "2-88ab2db1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Whatever a consumer passes as its name and reason, its report must not be malformed.
func FuzzReportIsValid(f *testing.F) {
	f.Add("web-07", "unknown directive \"retrun\"\n\x1b[2J\xff")
	f.Add(strings.Repeat("😀", 5000), strings.Repeat("\u2028😀", 5000))
	f.Fuzz(func(t *testing.T, name, reason string) {
		pattern := strings.Repeat("a", 900)
		digests := map[string]string{pattern + ".a": "1-00000000", pattern + ".b": "1-00000000"}
		if err := CheckReportPrefix("status", pattern+".a", pattern+".b"); err != nil {
			t.Fatal(err)
		}
		r, err := ParseReport("status", Report{Name: name, State: ReportFailing, Reason: reason, Digests: digests}.Encode())
		if err != nil || strings.ContainsAny(r.Name+r.Reason, "\n\x1b") {
			t.Errorf("ParseReport() = %+v, %v; want a report without newlines or escape characters", r, err)
		}
	})
}

// TestOnlyAPendingReportIsOnProbation: any other has its result, and must not extend a wait.
func TestOnlyAPendingReportIsOnProbation(t *testing.T) {
	for state, want := range map[ReportState]int64{ReportPending: 500, ReportOK: 0, ReportFailing: 0} {
		r, err := ParseReport("status", Report{State: state, ProbationMillis: 500}.Encode())
		if err != nil || r.ProbationMillis != want {
			t.Errorf("%s: the probation is %d ms, with error %v; want %d", state, r.ProbationMillis, err, want)
		}
	}
}
