package nats

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const ignoredWarning = `level=WARN msg="ignoring keys that set no field"`

func TestSettingsLogAStartWithoutKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSettingsFixture(t)
		f.put("app", `{"workers": 8}`)
		f.put("ap.workers", "8")
		f.put("app.job.lock.a1", "")
		f.mustOpen(f.bus, 4)
		f.put("app.workers", "8")
		f.wantLogged(`level=INFO msg="no setting is stored under the prefix`, 1)
		f.wantLogged("\n", 1)
	})
}

// TestSettingsLogAStartFromTheCacheFile: the stored keys are rejected, so the start has two states,
// and neither is the defaults.
func TestSettingsLogAStartFromTheCacheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		earlier, f := newSettingsFixture(t), newSettingsFixture(t)
		earlier.put("app.workers", "8")
		earlier.put("app.other", "1")
		earlier.mustOpen(earlier.bus, 8).Close()
		f.o.Cache = earlier.o.Cache
		s, err := OpenSettings(t.Context(), f.bus, "app", appSettings{}, appSettings.validate, f.o)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(ignoredInterval)
		s.Close()
		f.wantLogged("defaults", 0)
		f.wantLogged("no setting is stored", 1)
		f.wantLogged("app.other", 1)
		f.wantLogged(ignoredWarning, 0)
	})
}

func TestSettingsDoNotWarnAboutASharedPrefix(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSettingsFixture(t)
		for i := range 7 {
			f.put(fmt.Sprint("app.other", i, ".a"), "1")
		}
		f.mustOpen(f.bus, 4)
		f.put("app.other0.a", "2")
		f.put("app.other0.b", "2")
		f.put("app.lock.a1", "")
		f.put("app.jobs.report.lock.a1", "")
		f.put("app.status.web-1.7", string(protocol.Report{State: protocol.ReportPending}.Encode()))
		time.Sleep(ignoredInterval)
		f.wantLogged(`level=INFO msg="ignoring keys that set no field" pattern=app.> keys="app.other0.a, `, 1)
		f.wantLogged("app.other4.a and 2 more", 1)
		f.wantLogged("\n", 1)
	})
}

func TestSettingsWarnAboutANewKey(t *testing.T) {
	type config struct {
		MaxConns int
		Lock     struct{ Timeout int }
		Tenants  map[string]struct{ Limit int }
		Backends []struct{ Host string }
	}
	for _, c := range []struct{ key, value, part string }{
		{"app.maxcons", "7", ""},
		{"app.max_conns", "7", ""}, // the exact spelling wins
		{"app.tenants.acme.com.limit", "7", ""},
		{"app.lock.timeuot", "7", ""},
		{"app.jobs.size", "7", ""}, // next to a lock
		{"app.backends", `[{"hots": "secret"}]`, " at [0].hots"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newSettingsFixture(t)
			f.put("app.MaxConns", "1")
			f.put("app.jobs.lock.a1", "")
			s, err := OpenSettings(t.Context(), f.bus, "app", config{}, nil, f.o)
			if err != nil {
				t.Fatal(err)
			}
			f.put(c.key, c.value)
			f.wantLogged(ignoredWarning, 1)
			f.put(c.key, c.value)
			if got := s.Get().MaxConns; got != 1 || s.Stale() != nil {
				t.Errorf("after %s, MaxConns = %d and Stale = %v; want 1 and nil", c.key, got, s.Stale())
			}
			s.Close()
			f.wantLogged(c.key+c.part, 1)
			f.wantLogged("secret", 0)
			f.wantLogged("\n", 1)
		})
	}
}

func TestIgnoredKeyIsNotRepeatedAfterARejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSettingsFixture(t)
		f.mustOpen(f.bus, 4)
		f.put("app.retry.cuont", "1")
		for _, workers := range []string{"many", "8", "0", "8"} { // the first stops the decoding before app.retry
			f.put("app.workers", workers)
			f.put("app.typo", "1")
			time.Sleep(ignoredInterval)
		}
		f.wantLogged("app.retry.cuont", 1)
		f.wantLogged("app.typo", 1)
	})
}

func TestIgnoredKeysAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSettingsFixture(t)
		f.o.Cache = ""
		s := f.mustOpen(f.bus, 4)
		f.put("app.stays", "1")
		const keys = 3 * ignoredGone // in about 30 s
		for i := range keys {
			key := fmt.Sprint("app.session", i)
			f.put(key, "1")
			if _, err := f.bus.Delete(key); err != nil {
				t.Fatal(err)
			}
		}
		f.wantLogged(ignoredWarning, ignoredBurst)
		time.Sleep(ignoredInterval)
		f.wantLogged(fmt.Sprintf("and %d more", 1+keys-ignoredBurst-ignoredShown), 1)
		f.put("app.last", "1")
		f.wantLogged("app.last", 0)
		s.Close()
		f.wantLogged("app.last", 1)
		time.Sleep(ignoredInterval)
		f.wantLogged(ignoredWarning, ignoredBurst+2)
		if got := len(s.ignored.known); got > ignoredGone+2 {
			t.Errorf("%d names are remembered for 2 keys", got)
		}
	})
}
