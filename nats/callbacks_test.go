package nats

import (
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// withCallback opens the fixture's keys with a callback in the role of "validate" or "apply".
func (f *settingsFixture) withCallback(role string, source fanout.Source, callback func(workers int)) (*ReportingMirror, error) {
	if role == "validate" {
		s, err := OpenSettings(f.t.Context(), source, "app", appSettings{}, func(s appSettings) error { callback(s.Workers); return nil }, f.o)
		if err != nil {
			return nil, err
		}
		return s.mirror, nil
	}
	return OpenMirror(f.t.Context(), source, "app.>", func(state *fanout.State) error {
		var s appSettings
		err := state.Decode("app", &s)
		callback(s.Workers)
		return err
	}, f.o)
}

func (f *settingsFixture) mustWithCallback(role string, callback func(workers int)) *ReportingMirror {
	f.t.Helper()
	m, err := f.withCallback(role, f.bus, callback)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(m.Close)
	return m
}

func isPanic(err error) bool { return errors.As(err, new(*fanout.PanicError)) }

func TestPanicIsARejection(t *testing.T) {
	for _, role := range []string{"validate", "apply"} {
		synctest.Test(t, func(t *testing.T) {
			f, share := newSettingsFixture(t), 0
			divide := func(workers int) { share = 100 / workers }
			f.put("app.workers", "4")
			m := f.mustWithCallback(role, divide)
			f.put("app.workers", "0")
			time.Sleep(time.Minute) // of retries
			f.put("app.other", "1")
			if err := m.WaitApplied(t.Context(), 3); !isPanic(err) || !isPanic(m.Stale()) {
				t.Errorf("%s: WaitApplied = %v and Stale = %v, want the panic", role, err, m.Stale())
			}
			f.wantLogged("stack=", 1)
			m.Close()

			share = 0
			if m = f.mustWithCallback(role, divide); share != 25 || !isPanic(m.Stale()) {
				t.Errorf("%s: after a restart the share is %d and Stale = %v, want the cached 25 and the panic", role, share, m.Stale())
			}
			if f.put("app.workers", "5"); share != 20 || m.Stale() != nil {
				t.Errorf("%s: after a correction the share is %d and Stale = %v, want 20 and nil", role, share, m.Stale())
			}
		})
	}
}

func TestPanicWithoutACacheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSettingsFixture(t)
		f.o.Cache = ""
		deliberate := func(int) { panic("stop") }
		if _, err := f.withCallback("validate", f.bus, deliberate); !isPanic(err) {
			t.Errorf("OpenSettings = %v, want the panic as an error", err)
		}
		defer func() {
			if p := recover(); p != "stop" {
				t.Errorf("OpenMirror panicked with %v, want the panic of apply", p)
			}
		}()
		f.withCallback("apply", f.bus, deliberate)
	})
}

func TestGoexitInACallback(t *testing.T) {
	for _, role := range []string{"validate", "apply"} {
		synctest.Test(t, func(t *testing.T) {
			f := newSettingsFixture(t)
			f.put("app.workers", "4")
			m := f.mustWithCallback(role, func(workers int) {
				if workers == 0 {
					time.Sleep(time.Second) // so that the first WaitApplied is already waiting
					runtime.Goexit()
				}
			})
			f.put("app.workers", "0")
			for _, revision := range []uint64{100, 2, 1} {
				if err := m.WaitApplied(t.Context(), revision); err == nil || m.Stale() == nil {
					t.Errorf("%s: WaitApplied(%d) = %v and Stale = %v, want errors", role, revision, err, m.Stale())
				}
			}
			m.Close()

			exit := func(int) { runtime.Goexit() }
			go f.withCallback(role, f.bus, exit)
			if synctest.Wait(); f.bus.Stats().Watchers != 0 {
				t.Errorf("%s: an exit in the first call leaves the mirror running", role)
			}
			if _, err := f.withCallback(role, lateSource{}, exit); err == nil {
				t.Errorf("%s: the start succeeded after an exit on the cached keys", role)
			}
		})
	}
}
