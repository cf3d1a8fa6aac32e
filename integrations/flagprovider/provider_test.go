package flagprovider_test

// These tests use a simulated clock. Those against a cluster are in ../test, so that this module
// needs no Raft.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/open-feature/go-sdk/openfeature"
	"github.com/open-feature/go-sdk/openfeature/isolated"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/integrations/flagprovider"
	"github.com/watchcast/watchcast/nats"
)

func newBus(t testing.TB) *fanout.Bus {
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(bus.Close)
	if _, err := bus.Put("flags.checkout", []byte("true")); err != nil {
		t.Fatal(err)
	}
	return bus
}

// unreachable is a source that never responds.
type unreachable struct{}

func (unreachable) Mirror(ctx context.Context, _ string) (*fanout.Mirror, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// TestStatusOutlastsInit: after each call of Init the SDK sets READY, also for the domains that
// already use the provider. The cache file must be used before the caller's deadline, however short
// that is.
func TestStatusOutlastsInit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := nats.MirrorOptions{Cache: filepath.Join(t.TempDir(), "keys"), Logger: slog.New(slog.DiscardHandler)}
		earlier := flagprovider.New(newBus(t), "flags", o)
		if err := earlier.Init(openfeature.EvaluationContext{}); err != nil {
			t.Fatal(err)
		}
		earlier.Shutdown()

		api, p := isolated.NewAPI(), flagprovider.New(unreachable{}, "flags", o)
		defer api.Shutdown(t.Context())
		for _, domain := range []string{"", "shop"} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := api.SetProviderAndWait(ctx, p, openfeature.WithDomain(domain)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			states := []openfeature.State{api.NewClient().State(), api.NewClient(openfeature.WithDomain(domain)).State()}
			if !slices.Equal(states, []openfeature.State{openfeature.StaleState, openfeature.StaleState}) {
				t.Errorf("after Init for the domain %q, the states are %v", domain, states)
			}
		}
	})
}

func TestInitEndsWithoutADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := flagprovider.New(unreachable{}, "flags", nats.MirrorOptions{Logger: slog.New(slog.DiscardHandler)})
		defer p.Shutdown()
		began := time.Now()
		if err := p.Init(openfeature.EvaluationContext{}); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != 10*time.Second {
			t.Errorf("Init returned %v after %v, want a timeout after 10 s", err, time.Since(began))
		}
	})
}

// TestShutdownAndInitAgain also checks that Shutdown leaves no goroutine, although nobody has read
// the events.
func TestShutdownAndInitAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := newBus(t)
		p := flagprovider.New(bus, "flags.>", nats.MirrorOptions{})
		for round := range 2 {
			if d := p.BooleanEvaluation(t.Context(), "checkout", false, nil); d.ResolutionDetail().ErrorCode != openfeature.ProviderNotReadyCode {
				t.Errorf("an evaluation before Init returned %+v", d)
			}
			if err := p.Init(openfeature.EvaluationContext{}); err != nil {
				t.Fatal(err)
			}
			for i := range 3 {
				if _, err := bus.Put("flags.limit", fmt.Append(nil, 10*round+i)); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				if d := p.IntEvaluation(t.Context(), "limit", -1, nil); d.Value != int64(10*round+i) {
					t.Errorf("limit = %+v, want %d", d, 10*round+i)
				}
			}
			p.Shutdown()
			p.Shutdown()
		}
	})
}

// fedSource is a source whose mirrors the function feeds.
type fedSource func(context.Context, *fanout.MirrorWriter) error

func (s fedSource) Mirror(ctx context.Context, _ string) (*fanout.Mirror, error) {
	return fanout.NewMirror(ctx, s)
}

// TestFirstEvaluationAfterAFreezeIsStale: the request that wakes a suspended process evaluates its
// flags before the client's goroutines have run. The client then has a reason only for those who
// ask.
func TestFirstEvaluationAfterAFreezeIsStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		thawed := make(chan struct{})
		p := flagprovider.New(fedSource(func(ctx context.Context, w *fanout.MirrorWriter) error {
			w.Apply(&fanout.Event{Op: fanout.Put, Key: "flags.checkout", Value: []byte("true"), Revision: 1})
			w.Commit(1)
			<-thawed
			w.OnStale(func() error { return errors.New("the process was suspended") })
			<-ctx.Done()
			return nil
		}), "flags", nats.MirrorOptions{})
		defer p.Shutdown()
		if err := p.Init(openfeature.EvaluationContext{}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		close(thawed)
		synctest.Wait()
		if d := p.BooleanEvaluation(t.Context(), "checkout", false, nil); !d.Value || d.Reason != "STALE" {
			t.Errorf("the evaluation returned %+v, want true with the reason STALE", d)
		}
	})
}

// anyIdentity opens every value.
type anyIdentity struct{}

func (anyIdentity) Open(string, []byte) ([]byte, error) { return []byte("secret"), nil }

func TestSealedValueYieldsTheDefault(t *testing.T) {
	const sealed = "watchcast-sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx"
	bus := newBus(t)
	for key, value := range map[string]string{"flags.password": sealed, "flags.db": `{"password": "` + sealed + `"}`} {
		if _, err := bus.Put(key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	p := flagprovider.New(bus, "flags", nats.MirrorOptions{Identity: anyIdentity{}})
	if err := p.Init(openfeature.EvaluationContext{}); err != nil {
		t.Fatal(err)
	}
	defer p.Shutdown()
	if d := p.StringEvaluation(t.Context(), "password", "default", nil); d.Value != "default" || !strings.Contains(fmt.Sprint(d.Error()), "flags.password is sealed") {
		t.Errorf("the string is %q, with the error %v", d.Value, d.Error())
	}
	if d := p.ObjectEvaluation(t.Context(), "db", nil, nil); d.Value != nil || d.Error() == nil {
		t.Errorf("the object is %v, with the error %v", d.Value, d.Error())
	}
}

// TestCacheOutlastsChdir: a relative path refers to the working directory at New.
func TestCacheOutlastsChdir(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	p := flagprovider.New(newBus(t), "flags", nats.MirrorOptions{Cache: "keys"})
	t.Chdir(t.TempDir())
	if err := p.Init(openfeature.EvaluationContext{}); err != nil {
		t.Fatal(err)
	}
	p.Shutdown()
	if _, err := os.Stat(filepath.Join(dir, "keys")); err != nil {
		t.Error(err)
	}
}
