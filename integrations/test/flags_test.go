package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/open-feature/go-sdk/openfeature"
	"github.com/open-feature/go-sdk/openfeature/isolated"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/integrations/flagprovider"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

// flags is an application's view of a provider, through its own instance of the SDK.
type flags struct {
	*openfeature.Client
	t       *testing.T
	api     *openfeature.EvaluationAPI
	changes chan []string
}

// setProvider returns the SDK's client even if the provider fails to start.
func setProvider(ctx context.Context, t *testing.T, source fanout.Source, prefix, cache string) (*flags, error) {
	api := isolated.NewAPI()
	t.Cleanup(func() { must(t, api.Shutdown(context.Background())) })
	f := &flags{api.NewClient(), t, api, make(chan []string, 16)}
	api.AddHandler(openfeature.ProviderConfigChange, new(func(e openfeature.EventDetails) { f.changes <- e.FlagChanges }))
	return f, api.SetProviderAndWait(ctx, flagprovider.New(source, prefix, nats.MirrorOptions{Cache: cache, Logger: wait.Logger(t)}))
}

func openFlags(t *testing.T, source fanout.Source, cache string) *flags {
	t.Helper()
	f, err := setProvider(wait.Bounded(t), t, source, "app", cache)
	must(t, err)
	return f
}

func (f *flags) awaitState(want openfeature.State) {
	f.t.Helper()
	wait.Eventually(f.t, "the provider is "+string(want), func() bool { return f.State() == want })
}

func (f *flags) wantChanges(want ...string) {
	f.t.Helper()
	if got := receive(f.t, "an event", f.changes); !slices.Equal(got, want) {
		f.t.Fatalf("the event lists the flags %q, want %q", got, want)
	}
}

// wantLimit checks the value and the reason of the flag "limit".
func (f *flags) wantLimit(value int64, reason openfeature.Reason) {
	f.t.Helper()
	if d, err := f.IntValueDetails(f.t.Context(), "limit", -1, openfeature.EvaluationContext{}); d.Value != value || d.Reason != reason {
		f.t.Fatalf("limit = %d (%s, %v), want %d (%s)", d.Value, d.Reason, err, value, reason)
	}
}

// evaluate evaluates a flag with the type of fallback.
func (f *flags) evaluate(flag string, fallback any) (any, openfeature.EvaluationDetails) {
	ctx, none := f.t.Context(), openfeature.EvaluationContext{}
	switch fallback := fallback.(type) {
	case bool:
		d, _ := f.BooleanValueDetails(ctx, flag, fallback, none)
		return d.Value, d.EvaluationDetails
	case string:
		d, _ := f.StringValueDetails(ctx, flag, fallback, none)
		return d.Value, d.EvaluationDetails
	case int64:
		d, _ := f.IntValueDetails(ctx, flag, fallback, none)
		return d.Value, d.EvaluationDetails
	case float64:
		d, _ := f.FloatValueDetails(ctx, flag, fallback, none)
		return d.Value, d.EvaluationDetails
	}
	d, _ := f.ObjectValueDetails(ctx, flag, fallback, none)
	return d.Value, d.EvaluationDetails
}

// fixedKeys is a source whose keys never change.
type fixedKeys []*fanout.Event

func (puts fixedKeys) Mirror(ctx context.Context, _ string) (*fanout.Mirror, error) {
	return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
		for _, e := range puts {
			w.Apply(e)
		}
		w.Commit(1)
		<-ctx.Done()
		return nil
	})
}

func TestFlagsFollowStoredTypes(t *testing.T) {
	t.Parallel()
	cases := []struct {
		stored         string
		t              form.Type
		fallback, want any
	}{
		{"8080", form.String, "x", "8080"}, {"8080", form.String, int64(7), int64(8080)}, {"true", form.String, false, true},
		{`"blue"`, form.String, "x", "blue"}, {"[1]", form.String, map[string]any{}, []any{1.0}}, {"", form.String, "x", ""},
		{"on", form.String, false, false}, {"8080", form.JSON, "x", "x"}, {"", form.JSON, "x", "x"},
		{"on", form.Bare, false, true}, {"on", form.Bare, "x", "on"}, {"0x1F", form.Bare, int64(7), int64(31)}, {".5", form.Bare, 1.0, 0.5},
	}
	var keys fixedKeys
	for i, c := range cases {
		keys = append(keys, &fanout.Event{Op: fanout.Put, Key: fmt.Sprint("app.", i), Value: []byte(c.stored), Revision: 1, Form: form.Form{Type: c.t}})
	}
	f := openFlags(t, keys, "")
	for i, c := range cases {
		if got, d := f.evaluate(fmt.Sprint(i), c.fallback); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%q of type %v is %#v (%s); want %#v", c.stored, c.t, got, d.ErrorMessage, c.want)
		}
	}
}

func TestFlagsHaveTypesAndErrorCodes(t *testing.T) {
	t.Parallel()
	const mismatch, unparsable = openfeature.TypeMismatchCode, openfeature.ParseErrorCode
	object := map[string]any{"default": true}
	cases := []struct {
		stored         string
		fallback, want any // want is a value or an error code
	}{
		{"true", false, true}, {"false\n", true, false}, {"on", true, mismatch}, {"1", false, mismatch}, {`"true"`, false, mismatch},
		{"blue", "x", "blue"}, {`"8080"`, "x", "8080"}, {"", "x", ""}, {"{name}", "x", "{name}"}, {"8080", "x", mismatch},
		{"0", int64(7), int64(0)}, {"9007199254740993", int64(7), int64(9007199254740993)}, {"1.5", int64(7), mismatch},
		{"99999999999999999999", int64(7), mismatch},
		{"0.25", 1.0, 0.25}, {"3", 1.0, 3.0}, {"many", 1.0, mismatch},
		{` {"a": [1]}`, object, map[string]any{"a": []any{1.0}}}, {"[]", object, []any{}}, {"3", object, mismatch},
		{`[{"id": 9007199254740993}, -9007199254740993, 1e20]`, object, []any{
			map[string]any{"id": json.Number("9007199254740993")}, json.Number("-9007199254740993"), 1e20,
		}},
		{`{"a": [1`, object, unparsable}, {"[1] 2", object, unparsable}, {"[\"\xff\"]", object, unparsable},
	}
	n := nodetest.Start(t)
	pairs := []string{"app.blank", "null", "apple", "true"}
	for i, c := range cases {
		pairs = append(pairs, fmt.Sprint("app.case.", i), c.stored)
	}
	put(t, n, pairs...)
	f := openFlags(t, dial(t, n.NATSURL()), "")
	check := func(flag, stored string, fallback, want any, reason openfeature.Reason) {
		code, failed := want.(openfeature.ErrorCode)
		if failed {
			want, reason = fallback, openfeature.ErrorReason
		}
		if got, d := f.evaluate(flag, fallback); !reflect.DeepEqual(got, want) || d.ErrorCode != code || d.Reason != reason {
			t.Errorf("%s as %T = %v (%s %s), want %v (%s %s)", stored, fallback, got, d.Reason, d.ErrorCode, want, reason, code)
		}
	}
	for i, c := range cases {
		check(fmt.Sprint("case.", i), c.stored, c.fallback, c.want, openfeature.StaticReason)
	}
	check("blank", "null", int64(7), int64(7), openfeature.DefaultReason)
	check("le", "a missing key", false, openfeature.FlagNotFoundCode, "")
}

func TestFlagsWorkWithEverySource(t *testing.T) {
	t.Parallel()
	withEverySource(t, func(t *testing.T, source fanout.Source, set func(key, value string)) {
		f := openFlags(t, source, "")
		set("app.limit", "2")
		f.wantChanges("limit")
		f.awaitState(openfeature.ReadyState)
		f.wantLimit(2, openfeature.StaticReason)
	})
}

func TestFlagEventsListTheChanges(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.limit", "1", "app.untouched", "1")
	f := openFlags(t, dial(t, n.NATSURL()), "")
	put(t, n, "app.limit", "2", "app.new.checkout", "true")
	f.wantChanges("limit", "new.checkout")
	f.wantLimit(2, openfeature.StaticReason)
	remove(t, n, "app.limit")
	f.wantChanges("limit")
	f.wantLimit(-1, openfeature.ErrorReason)
}

func TestFlagsOutlastAnOutage(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.limit", "1")
	link := linkTo(t, n)
	client := dialOffline(t, link)
	f := openFlags(t, client, "")

	link.Refuse()
	f.awaitState(openfeature.StaleState)
	put(t, n, "app.limit", "2")
	f.wantLimit(1, "STALE")

	link.Allow()
	f.wantChanges("limit")
	f.awaitState(openfeature.ReadyState)
	f.wantLimit(2, openfeature.StaticReason)

	client.Close()
	f.awaitState(openfeature.ErrorState)
	f.wantLimit(2, "STALE")
}

func TestFlagsOfAnEmbeddedNodeAreStaleWithoutQuorum(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Cluster(t, 2)
	put(t, nodes[0], "app.limit", "1")
	f := openFlags(t, nodes[0], "")
	wait.Eventually(t, "the flag has arrived", func() bool {
		value, d := f.evaluate("limit", int64(-1))
		return value == int64(1) && d.Reason == openfeature.StaticReason
	})
	must(t, nodes[1].Close())
	f.awaitState(openfeature.StaleState)
	f.wantLimit(1, "STALE")
}

func TestFlagsStartFromTheCacheFile(t *testing.T) {
	t.Parallel()
	n, cache := nodetest.Start(t), filepath.Join(t.TempDir(), "flags.keys")
	put(t, n, "app.limit", "1")
	link := linkTo(t, n)
	must(t, openFlags(t, dialOffline(t, link), cache).api.Shutdown(t.Context()))

	link.Refuse()
	put(t, n, "app.limit", "2")
	f := openFlags(t, dialOffline(t, link), cache)
	f.wantLimit(1, "STALE")
	f.awaitState(openfeature.StaleState)

	link.Allow()
	f.wantChanges("limit")
	f.awaitState(openfeature.ReadyState)
	f.wantLimit(2, openfeature.StaticReason)
}

func TestFlagsRecoverFromAFailedStart(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.limit", "1")
	link := linkTo(t, n)
	link.Refuse()
	client := dialOffline(t, link)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	f, err := setProvider(ctx, t, client, "app", "")
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a start without a node or a cache file returned %v", err)
	}
	f.awaitState(openfeature.ErrorState)
	if _, d := f.evaluate("limit", int64(7)); d.ErrorCode != openfeature.ProviderNotReadyCode {
		t.Errorf("the error code before the flags are loaded is %q", d.ErrorCode)
	}

	link.Allow()
	f.awaitState(openfeature.ReadyState)
	f.wantLimit(1, openfeature.StaticReason)
}

// TestSecondInitWaits: it does not return the first one's timeout, but waits until its own deadline
// or the flags.
func TestSecondInitWaits(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	link := linkTo(t, n)
	link.Refuse()
	p := flagprovider.New(dialOffline(t, link), "app", nats.MirrorOptions{Logger: wait.Logger(t)})
	defer p.Shutdown()
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := p.InitWithContext(ctx, openfeature.EvaluationContext{}); !errors.Is(err, context.DeadlineExceeded) || ctx.Err() == nil {
			t.Fatalf("Init returned %v (context: %v), want a timeout at its own deadline", err, ctx.Err())
		}
	}
	link.Allow()
	must(t, p.InitWithContext(wait.Bounded(t), openfeature.EvaluationContext{}))
}

func TestFlagsReportAMissingPermission(t *testing.T) {
	t.Parallel()
	_, client := startSecured(t)
	ctx := wait.Bounded(t)
	p := flagprovider.New(client, "other", nats.MirrorOptions{Logger: wait.Logger(t)})
	defer p.Shutdown()
	for range 2 {
		wantMissingPermission(ctx, t, p.InitWithContext(ctx, openfeature.EvaluationContext{}))
	}
	_, err := setProvider(ctx, t, client, "other", "")
	wantMissingPermission(ctx, t, err)
}

func TestFlagsRejectABadPrefix(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	for _, prefix := range []string{"", ">", "flags.*"} {
		f, err := setProvider(wait.Bounded(t), t, n, prefix, "")
		if !strings.Contains(fmt.Sprint(err), `such as "flags"`) || f.State() != openfeature.FatalState {
			t.Errorf("the prefix %q gives the state %s and the error %v", prefix, f.State(), err)
		}
	}
}
