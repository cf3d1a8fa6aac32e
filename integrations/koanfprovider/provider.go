// Package koanfprovider loads the Watchcast keys under a prefix into koanf, or into any library
// that accepts a nested map. It does not import koanf. See docs/guide/integrations.md for a complete
// program.
//
// With the prefix "app", the key app.db.port is db.port. Values and names read as in
// [fanout.State.Decode]. A number is an int64 or a float64, unless that would change its spelling, as
// for 1.10. It is then a string, which koanf's getters convert. An integer with an exponent, such as
// 1e6, is an int64.
//
// koanf's Load merges, so a deleted key would stay in an existing instance. Load into a new one
// after each change.
package koanfprovider

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// Provider implements koanf.Provider. It reads from memory, and never shows part of a batch. Any
// goroutine may call its methods. Get one from [Open], and call Close when it is no longer needed.
type Provider struct {
	settings *nats.Settings[*json.RawMessage] // each version has its own pointer
	first    *json.RawMessage                 // the version at the end of Open

	open  context.Context
	close context.CancelFunc
}

// Open returns a provider once it has keys that validate accepts, from source or else from
// [nats.MirrorOptions.Cache]. Keys that validate rejects are logged and reported, and reach neither
// Read nor that file. validate may be nil. The context limits only the wait; [nats.OpenSettings]
// has the details. A list of prefixes is a list of layers, of which a later one overrides an earlier one.
func Open[P string | []string](ctx context.Context, source fanout.Source, prefix P, validate func(map[string]any) error, o nats.MirrorOptions) (*Provider, error) {
	settings, err := nats.OpenSettings(ctx, source, prefix, new(json.RawMessage("{}")), func(raw *json.RawMessage) error {
		tree, err := parse(*raw)
		if err != nil || validate == nil {
			return err
		}
		return validate(tree)
	}, o)
	if errors.Is(err, natsgo.ErrPermissionViolation) {
		err = fmt.Errorf("%w; add %q to the prefixes that this user may read", err, prefix)
	}
	if err != nil {
		return nil, err
	}
	p := &Provider{settings: settings, first: settings.Get()}
	p.open, p.close = context.WithCancel(context.Background())
	return p, nil
}

// Read returns the last good keys as a nested map, which the caller may modify. It also works
// during an outage and after Close.
func (p *Provider) Read() (map[string]any, error) { return parse(*p.settings.Get()) }

// ReadBytes returns an error, because the keys need no parser.
func (p *Provider) ReadBytes() ([]byte, error) {
	return nil, errors.New("koanfprovider: the keys need no parser; call Load(provider, nil)")
}

// Watch calls changed from one goroutine whenever Read has something new, and immediately if it has
// since Open, so no change between Read and Watch is missed. Changes that arrive during a call
// cause one more call.
//
// event is always nil. An outage is not an error; see [Provider.Stale]. err is set only in a last
// call, if the source closes before the provider does. A panic in changed is not recovered.
func (p *Provider) Watch(changed func(event any, err error)) error {
	switch {
	case changed == nil:
		return fmt.Errorf("koanfprovider: %w: Watch needs a function to call", fanout.ErrBadOption)
	case p.open.Err() != nil:
		return fmt.Errorf("koanfprovider: %w", fanout.ErrClosed)
	}
	go func() {
		for version := range p.settings.Changes(p.open) {
			if version != p.first {
				changed(nil, nil)
			}
		}
		if p.open.Err() == nil {
			changed(nil, fmt.Errorf("koanfprovider: no longer receiving changes: %w", p.Stale()))
		}
	}()
	return nil
}

// Stale returns nil if Read is up to date, and otherwise the reason; see [nats.Settings.Stale].
func (p *Provider) Stale() error { return p.settings.Stale() }

// Close ends the watches and saves the cache file. It does not close the source, or wait for a call
// that a watch has started. It is idempotent, but validate must not call it.
func (p *Provider) Close() {
	p.close()
	p.settings.Close()
}

func parse(raw json.RawMessage) (tree map[string]any, err error) {
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber()
	if err := d.Decode(&tree); err != nil {
		return nil, fmt.Errorf("koanfprovider: %w", err)
	}
	convertNumbers(tree)
	return tree, nil
}

// convertNumbers replaces each [json.Number] in v with a value that prints the same. A float64
// would turn 1000000 into 1e+06, and a json.Number makes viper's Unmarshal panic if it meets a
// duration field. The exception is an integer such as 1e6, for whose spelling viper's GetInt returns
// 0.
func convertNumbers(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			v[name] = convertNumbers(member)
		}
	case []any:
		for i, element := range v {
			v[i] = convertNumbers(element)
		}
	case json.Number:
		text := v.String()
		if i, err := v.Int64(); err == nil && strconv.FormatInt(i, 10) == text {
			return i
		}
		f, err := v.Float64()
		switch hasExponent := strings.ContainsAny(text, "eE"); {
		case err != nil:
		case !hasExponent && fmt.Sprint(f) == text:
			return f
		case hasExponent && f != 0: // so the exponent is small enough to compute with
			if exact, ok := new(big.Rat).SetString(text); ok && exact.IsInt() && exact.Num().IsInt64() {
				return exact.Num().Int64()
			}
		}
		return text
	}
	return v
}
