package test

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/knadh/koanf/v2"
	"github.com/spf13/viper"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/integrations/koanfprovider"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

func openKoanf(t *testing.T, source fanout.Source, validate func(map[string]any) error, cache string) *koanfprovider.Provider {
	t.Helper()
	p, err := koanfprovider.Open(wait.Bounded(t), source, "app", validate, nats.MirrorOptions{Cache: cache, Logger: wait.Logger(t)})
	must(t, err)
	t.Cleanup(p.Close)
	return p
}

func load(t *testing.T, p koanf.Provider) *koanf.Koanf {
	k := koanf.New(".")
	if err := k.Load(p, nil); err != nil {
		t.Error(err)
	}
	return k
}

// reloads returns what each call of a watch's function has loaded.
func reloads(t *testing.T, p *koanfprovider.Provider) <-chan *koanf.Koanf {
	loaded := make(chan *koanf.Koanf, 1024)
	must(t, p.Watch(func(_ any, err error) {
		if err != nil {
			t.Error(err)
		}
		loaded <- load(t, p)
	}))
	return loaded
}

func wantPort(t *testing.T, k *koanf.Koanf, want int) {
	t.Helper()
	if got := k.Int("db.port"); got != want {
		t.Fatalf("db.port = %d, want %d", got, want)
	}
}

func TestKoanfWorksWithEverySource(t *testing.T) {
	t.Parallel()
	withEverySource(t, func(t *testing.T, source fanout.Source, set func(key, value string)) {
		p := openKoanf(t, source, nil, "")
		wantPort(t, load(t, p), 0)
		loaded := reloads(t, p)
		set("app.db.port", "5432")
		wantPort(t, receive(t, "a reload", loaded), 5432)
	})
}

func TestKoanfNeverShowsHalfABatch(t *testing.T) {
	t.Parallel()
	const keys, batches = 50, 100
	n := nodetest.Start(t)
	p := openKoanf(t, dial(t, n.NATSURL()), nil, "")
	loaded := reloads(t, p)
	// whole returns the number of the batch that k shows.
	whole := func(k *koanf.Koanf) int {
		for i := range keys {
			if k.Int(fmt.Sprint("k", i)) != k.Int("k0") {
				t.Fatalf("part of a batch is visible: %v", k.All())
			}
		}
		return k.Int("k0")
	}
	for batch := 1; batch <= batches; batch++ {
		var pairs []string
		for i := range keys {
			pairs = append(pairs, fmt.Sprint("app.k", i), fmt.Sprint(batch))
		}
		put(t, n, pairs...)
		whole(load(t, p))
	}
	for whole(receive(t, "the last batch", loaded)) != batches {
	}
}

// TestKoanfMissesNoChangeBetweenReadAndWatch: that also holds if another part of the program has
// read the change, and if the keys have changed back for the one that has.
func TestKoanfMissesNoChangeBetweenReadAndWatch(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.db.port", "1")
	p := openKoanf(t, dial(t, n.NATSURL()), nil, "")
	wantPort(t, load(t, p), 1)
	for _, port := range []int{2, 1} {
		put(t, n, "app.db.port", fmt.Sprint(port))
		wait.Eventually(t, "the change has arrived", func() bool { return load(t, p).Int("db.port") == port })
		wantPort(t, receive(t, "a reload", reloads(t, p)), port)
	}
}

func TestKoanfKeepsTheSpellingOfNumbers(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	numbers := []string{"1000000", "1.10", "0.5", "1.0", "-0", "1e-3", "1234e56", "2500000.5", "9007199254740993", "18446744073709551615", "007"}
	for i, number := range numbers {
		put(t, n, fmt.Sprint("app.n", i), number)
	}
	put(t, n, "app.list", `[1000000, {"version": 1.10}]`, "app.timeout", "1.50")
	p := openKoanf(t, dial(t, n.NATSURL()), nil, "")
	k := load(t, p)
	for i, want := range numbers {
		var field string
		must(t, k.Unmarshal(fmt.Sprint("n", i), &field))
		if got := k.String(fmt.Sprint("n", i)); got != want || field != want {
			t.Errorf("%s is read as %s, and unmarshaled as %s", want, got, field)
		}
	}
	if got := k.String("list"); got != "[1000000 map[version:1.10]]" {
		t.Errorf("the list is read as %s", got)
	}
	type config struct {
		N0 int
		N1 float64
		N8 int64
		N9 uint64
	}
	var got config
	must(t, k.Unmarshal("", &got))
	if want := (config{1000000, 1.1, 9007199254740993, 18446744073709551615}); got != want || k.Float64("n1") != 1.1 {
		t.Errorf("unmarshaled %+v, want %+v", got, want)
	}

	// With a json.Number, this would panic.
	v := viper.New()
	must(t, v.MergeConfigMap(k.Raw()))
	if err := v.Unmarshal(new(struct{ Timeout time.Duration })); err == nil {
		t.Error("viper accepts a duration without a unit")
	}
}

func TestKoanfRejectsBinaryButNotAValueBesideAMap(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.db.port", "1")
	p := openKoanf(t, dial(t, n.NATSURL()), nil, "")
	put(t, n, "app.db.port", "2", "app.db", "postgres", "app.logo", "\xff")
	wait.Eventually(t, "app.logo is rejected", func() bool { return strings.Contains(fmt.Sprint(p.Stale()), `"app.logo"`) })
	wantPort(t, load(t, p), 1)
	remove(t, n, "app.logo")
	wait.Eventually(t, "the other keys are accepted", func() bool { return load(t, p).String("db") == "postgres" })
	wantPort(t, load(t, p), 2)
}

func TestKoanfReadsAnIntegerWithAnExponent(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.a", "1e6", "app.b", "-2.5E+3", "app.c", "9.007199254740993e15")
	k, v := load(t, openKoanf(t, dial(t, n.NATSURL()), nil, "")), viper.New()
	must(t, v.MergeConfigMap(k.Raw()))
	for name, want := range map[string]int64{"a": 1000000, "b": -2500, "c": 9007199254740993} {
		var field int64
		must(t, k.Unmarshal(name, &field))
		if field != want || v.GetInt64(name) != want {
			t.Errorf("%s is unmarshaled as %d, and viper reads %d; want %d", name, field, v.GetInt64(name), want)
		}
	}
}

// TestKoanfRejectsADocumentInThePrefixKey: the error also has the remedy if the empty map is
// rejected. A prefix without any key is no error.
func TestKoanfRejectsADocumentInThePrefixKey(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app", `{"db": {"port": 5432}}`)
	client := dial(t, n.NATSURL())
	for _, test := range []struct {
		prefix    string
		rejection error
		fails     bool
	}{{"app", nil, true}, {"app.>", errors.New("no port"), true}, {"other", nil, false}} {
		o := nats.MirrorOptions{Logger: wait.Logger(t)}
		p, err := koanfprovider.Open(wait.Bounded(t), client, test.prefix, func(map[string]any) error { return test.rejection }, o)
		if err == nil {
			p.Close()
		}
		if (err != nil) != test.fails || err != nil && !strings.Contains(err.Error(), "watchcast import FILE --prefix app") {
			t.Errorf("with the prefix %s, Open returns %v", test.prefix, err)
		}
	}
}

func TestKoanfForgetsADeletedKey(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.db.port", "1")
	loaded := reloads(t, openKoanf(t, dial(t, n.NATSURL()), nil, ""))
	remove(t, n, "app.db.port")
	if k := receive(t, "a reload", loaded); len(k.Keys()) > 0 {
		t.Errorf("a new instance contains %v after the last key was deleted", k.All())
	}
}

// TestKoanfKeepsTheLastGoodKeys: rejected keys reach neither a watch nor the cache file, from which
// a process starts in an outage.
func TestKoanfKeepsTheLastGoodKeys(t *testing.T) {
	t.Parallel()
	n, cache := nodetest.Start(t), filepath.Join(t.TempDir(), "app.keys")
	put(t, n, "app.db.port", "1")
	link := linkTo(t, n)
	p := openKoanf(t, dialOffline(t, link), func(tree map[string]any) error {
		if tree["broken"] != nil {
			return errors.New("unknown setting")
		}
		return nil
	}, cache)
	loaded := reloads(t, p)
	put(t, n, "app.db.port", "2", "app.broken", "true")
	wait.Eventually(t, "the keys are rejected", func() bool { return strings.Contains(fmt.Sprint(p.Stale()), "unknown setting") })
	p.Close()
	wantPort(t, load(t, p), 1)
	if len(loaded) > 0 {
		t.Error("rejected keys caused a reload")
	}

	link.Refuse()
	p = openKoanf(t, dialOffline(t, link), nil, cache)
	wantPort(t, load(t, p), 1)
	if p.Stale() == nil {
		t.Error("the keys from the cache file count as current")
	}
	loaded = reloads(t, p)
	link.Allow()
	wantPort(t, receive(t, "a reload", loaded), 2)
}

func TestKoanfWatchReportsAClosedSource(t *testing.T) {
	t.Parallel()
	client := dial(t, nodetest.Start(t).NATSURL())
	p := openKoanf(t, client, nil, "")
	ended := make(chan error, 1)
	must(t, p.Watch(func(_ any, err error) {
		if p.Stale() == nil {
			t.Error("the keys count as current after the source has closed")
		}
		p.Close() // must not wait for its caller
		ended <- err
	}))
	client.Close()
	if receive(t, "the last call", ended) == nil {
		t.Error("the last call has no error")
	}
	if err := p.Watch(func(any, error) {}); !errors.Is(err, fanout.ErrClosed) {
		t.Errorf("Watch after Close = %v", err)
	}
}

func TestKoanfReportsAMissingPermission(t *testing.T) {
	t.Parallel()
	_, client := startSecured(t)
	ctx := wait.Bounded(t)
	_, err := koanfprovider.Open(ctx, client, "other", nil, nats.MirrorOptions{})
	wantMissingPermission(ctx, t, err)
}

func TestKoanfRejectsABadPrefix(t *testing.T) {
	t.Parallel()
	_, err := koanfprovider.Open(wait.Bounded(t), nodetest.Start(t), "app.*", nil, nats.MirrorOptions{})
	if !errors.Is(err, fanout.ErrBadOption) || !strings.Contains(err.Error(), "pass the tokens before it") {
		t.Errorf("a prefix with a wildcard gives %v", err)
	}
}
