// Package flagprovider is an OpenFeature provider that evaluates flags from an in-memory copy of
// the Watchcast keys under a prefix. See docs/guide/integrations.md for a complete program.
//
//	err := openfeature.SetProviderAndWait(flagprovider.New(client, "flags", nats.MirrorOptions{Cache: "flags.keys"}))
//
// With the prefix "flags", the key flags.checkout is the flag "checkout". A value that is valid
// JSON means that JSON, and any other is a string, as for "watchcast import --typed". There is no
// targeting, so the evaluation context is ignored. A sealed value yields the default with an error,
// even if the options include an identity.
//
// The provider emits these events:
//
//   - PROVIDER_CONFIGURATION_CHANGED, with the flags that were set or deleted.
//   - PROVIDER_STALE during an outage, or after a start from the cache file. Flags keep their last
//     values.
//   - PROVIDER_READY when that ends, or when it has recovered from a failed start.
//   - PROVIDER_ERROR if its source closes. Flags keep their last values then too.
package flagprovider

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/open-feature/go-sdk/openfeature"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const (
	name = "watchcast"

	// initTimeout applies if the context has no deadline, as with openfeature.SetProviderAndWait.
	initTimeout = 10 * time.Second
)

// Provider is an OpenFeature provider. Its methods are for the SDK, and any goroutine may call
// them. Get one from [New].
type Provider struct {
	source  fanout.Source
	prefix  string // with a final dot
	options nats.MirrorOptions
	events  chan openfeature.Event

	mu       sync.Mutex               // orders starts and shutdowns
	follower atomic.Pointer[follower] // nil before Init and after Shutdown
}

var _ interface {
	openfeature.FeatureProvider
	openfeature.ContextAwareStateHandler
	openfeature.EventHandler
} = (*Provider)(nil)

// New returns a provider for the keys under prefix, such as "flags". The source is a [nats.Client],
// an embedded node, or a [fanout.Bus] in a test. The provider does not close it. Nothing is loaded
// until the SDK initializes the provider.
func New(source fanout.Source, prefix string, o nats.MirrorOptions) *Provider {
	prefix = strings.TrimSuffix(strings.TrimSuffix(prefix, ".>"), ".") + "."
	if cache, err := filepath.Abs(o.Cache); o.Cache != "" && err == nil { // the application may change its directory before Init
		o.Cache = cache
	}
	o.Identity = nil // or the mirror would open the values; see holdsSealed
	return &Provider{source: source, prefix: prefix, options: o, events: make(chan openfeature.Event)}
}

// Metadata returns the name "watchcast".
func (*Provider) Metadata() openfeature.Metadata { return openfeature.Metadata{Name: name} }

// Hooks returns nil.
func (*Provider) Hooks() []openfeature.Hook { return nil }

// EventChannel returns the events that the package comment lists.
func (p *Provider) EventChannel() <-chan openfeature.Event { return p.events }

// Init is [Provider.InitWithContext] without a deadline.
func (p *Provider) Init(c openfeature.EvaluationContext) error {
	return p.InitWithContext(context.Background(), c)
}

// InitWithContext waits for the flags of the source or else of the cache file, until the deadline
// of ctx or, without one, for 10 s. A missing permission fails immediately. The SDK never retries a
// failed call, so the provider keeps trying until Shutdown. Only an invalid argument of [New] is
// fatal.
func (p *Provider) InitWithContext(ctx context.Context, _ openfeature.EvaluationContext) error {
	if p.prefix == "." || strings.ContainsAny(p.prefix, "*>") {
		return fatal(fmt.Errorf("%q is not a prefix; pass one without wildcards, such as \"flags\"", strings.TrimSuffix(p.prefix, ".")))
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(initTimeout)
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	p.mu.Lock()
	f := p.follower.Load() // the SDK calls Init once for each domain that uses the provider
	if f == nil {
		f = follow(p, deadline)
		p.follower.Store(f)
	}
	p.mu.Unlock()
	return f.await(ctx)
}

func fatal(err error) error {
	return &openfeature.ProviderInitError{ErrorCode: openfeature.ProviderFatalCode, Message: err.Error()}
}

// Shutdown stops following the flags, and saves the cache file. It is idempotent, and Init may
// follow it. The SDK shuts down a replaced provider in the background, possibly after its next
// Init, so use a new one to switch back.
func (p *Provider) Shutdown() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.follower.Swap(nil); f != nil {
		f.stop()
		f.goroutines.Wait()
	}
}

// ShutdownWithContext is [Provider.Shutdown]. It ignores the context, so that the cache file is
// always saved.
func (p *Provider) ShutdownWithContext(context.Context) error {
	p.Shutdown()
	return nil
}
