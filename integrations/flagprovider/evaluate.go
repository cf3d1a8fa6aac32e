package flagprovider

import (
	"bytes"
	"context"
	"encoding/json"
	"math"
	"strings"
	"unicode/utf8"

	"github.com/open-feature/go-sdk/openfeature"

	"github.com/watchcast/watchcast/fanout"
)

// staleReason is in the specification, but the SDK has no constant for it.
const staleReason openfeature.Reason = "STALE"

// BooleanEvaluation accepts true and false, but not 1. It accepts on, off, yes and no only if they
// were imported without quotes.
func (p *Provider) BooleanEvaluation(_ context.Context, flag string, fallback bool, _ openfeature.FlattenedContext) openfeature.BoolResolutionDetail {
	return evaluate(p, flag, fallback, "a boolean; store true or false", func(e *fanout.Event) (value, ok bool) {
		text := bytes.Trim(e.Value, jsonSpace) // encoding/json would take most of the time of an evaluation
		if string(text) == "true" || string(text) == "false" {
			return string(text) == "true", true
		}
		return decode[bool](e)
	})
}

// StringEvaluation accepts a value of type string, and any that is not JSON. A JSON string loses its
// quotes whatever its type, because flags are often imported with every value as JSON text.
func (p *Provider) StringEvaluation(_ context.Context, flag, fallback string, _ openfeature.FlattenedContext) openfeature.StringResolutionDetail {
	return evaluate(p, flag, fallback, "a string; store it with put --type string", func(e *fanout.Event) (string, bool) {
		if !isJSON(e.Value) {
			return string(e.Value), true
		}
		if text, ok := unmarshal[string](e); ok {
			return text, true
		}
		value, _ := read[any](e)
		text, ok := value.(string)
		return text, ok
	})
}

// IntEvaluation accepts a number without a fraction or an exponent.
func (p *Provider) IntEvaluation(_ context.Context, flag string, fallback int64, _ openfeature.FlattenedContext) openfeature.IntResolutionDetail {
	return evaluate(p, flag, fallback, "a 64-bit integer; store one such as 42", decode[int64])
}

// FloatEvaluation accepts any number.
func (p *Provider) FloatEvaluation(_ context.Context, flag string, fallback float64, _ openfeature.FlattenedContext) openfeature.FloatResolutionDetail {
	return evaluate(p, flag, fallback, "a number; store one such as 0.5", decode[float64])
}

// ObjectEvaluation accepts a JSON object or list in a single key. It returns a new map[string]any
// or []any, which the caller may modify. A number in it is a float64, except that an integer from
// ±2^53 on, which that might round, is a [json.Number].
func (p *Provider) ObjectEvaluation(_ context.Context, flag string, fallback any, _ openfeature.FlattenedContext) openfeature.InterfaceResolutionDetail {
	return evaluate(p, flag, fallback, "an object or a list; store one as JSON", func(e *fanout.Event) (any, bool) {
		var value any
		d := json.NewDecoder(bytes.NewReader(e.Value))
		d.UseNumber()
		ok := opensStructure(e.Value) && isJSON(e.Value) && d.Decode(&value) == nil
		return convertNumbers(value), ok
	})
}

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
		if f, err := v.Float64(); err == nil && (math.Abs(f) < 1<<53 || strings.ContainsAny(v.String(), ".eE")) {
			return f
		}
	}
	return v
}

// evaluate returns the value of a flag, or fallback with the reason. Its errors omit the value,
// which may be secret.
func evaluate[T any](p *Provider, flag string, fallback T, want string, parse func(*fanout.Event) (T, bool)) (d openfeature.GenericResolutionDetail[T]) {
	d.Value, d.Reason = fallback, openfeature.ErrorReason
	f := p.follower.Load()
	if f == nil || f.mirror.Load() == nil {
		d.ResolutionError = openfeature.NewProviderNotReadyResolutionError("the flags have not been loaded")
		return d
	}
	m, key := f.mirror.Load(), p.prefix+flag
	stale := m.Stale() != nil // first, so that a value from before a recovery never counts as current
	e := m.State().Entry(key)
	if e == nil {
		d.ResolutionError = openfeature.NewFlagNotFoundResolutionError("there is no key " + key)
		return d
	}
	if isNull(e) { // a blank value in imported YAML
		d.Reason = openfeature.DefaultReason
		return d
	}
	if holdsSealed(e.Value) {
		d.ResolutionError = openfeature.NewParseErrorResolutionError("the value of " + key + " is sealed, which a flag cannot be; read it with nats.OpenSettings")
		return d
	}
	switch value, ok := parse(e); {
	case ok && stale:
		d.Value, d.Reason = value, staleReason
	case ok:
		d.Value, d.Reason = value, openfeature.StaticReason
	case opensStructure(e.Value) && !isJSON(e.Value):
		d.ResolutionError = openfeature.NewParseErrorResolutionError("the value of " + key + " is not valid JSON; check whether it is complete")
	default:
		d.ResolutionError = openfeature.NewTypeMismatchResolutionError("the value of " + key + " is not " + want)
	}
	return d
}

// holdsSealed reports whether a value is sealed, or contains one that is; see docs/reference/protocol.md. The
// provider opens none, because the SDK passes each value to hooks, which often log it.
func holdsSealed(raw []byte) bool {
	const prefix = "watchcast-sealed:"
	return bytes.HasPrefix(raw, []byte(prefix)) || bytes.Contains(raw, []byte(prefix+"YWdlLWVuY3J5cHRpb24"))
}

const jsonSpace = " \t\r\n"

func isJSON(raw []byte) bool { return json.Valid(raw) && utf8.Valid(raw) }

func opensStructure(raw []byte) bool {
	text := bytes.TrimLeft(raw, jsonSpace)
	return len(text) > 0 && (text[0] == '{' || text[0] == '[')
}

// isNull reports whether a value is null, which one of type json is also if it is empty.
func isNull(e *fanout.Event) bool {
	if len(e.Value) > 0 {
		return string(bytes.Trim(e.Value, jsonSpace)) == "null"
	}
	value, ok := read[any](e)
	return ok && value == nil
}

// decode returns the boolean or number that a value spells, whatever its type.
func decode[T any](e *fanout.Event) (T, bool) {
	if value, ok := unmarshal[T](e); ok { // first, because it is faster
		return value, true
	}
	return read[T](e)
}

// read decodes a value according to its type.
func read[T any](e *fanout.Event) (value T, ok bool) {
	err := e.Decode(&value)
	return value, err == nil
}

func unmarshal[T any](e *fanout.Event) (value T, ok bool) {
	err := json.Unmarshal(e.Value, &value)
	return value, err == nil
}
