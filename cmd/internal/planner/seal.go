package planner

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"unicode"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// IsMalformed reports whether a value holds ciphertext that no identity can open under a key, as
// far as that shows without one.
func IsMalformed(key string, value []byte) bool {
	if !typed.HoldsSealed(value) {
		return false
	}
	file, ok := typed.AgeFile(value)
	header, err := age.ExtractHeader(bytes.NewReader(file))
	const nonceAndTag = 32 // bytes around the content, which starts with a line that includes the key
	return !ok || err != nil || len(file) <= len(header)+nonceAndTag+len(fanout.SubjectForm(key))
}

// MalformedError rejects keys for which [IsMalformed] holds.
func MalformedError(keys ...string) error {
	return connect.UsageErrorf("no identity can open the new value of %s, so nothing was written; write a sealed value whole, on one line and with nothing around it", show.Keys(keys))
}

// checkSealed rejects malformed ciphertext.
func (d *Plan) checkSealed() error {
	var malformed []string
	for _, c := range d.Changes {
		if IsMalformed(c.Key, c.Value) {
			malformed = append(malformed, c.Key)
		}
	}
	if len(malformed) > 0 {
		return MalformedError(malformed...)
	}
	return nil
}

// unsealedKeys returns the keys whose sealed values d replaces with clear text.
//
// That includes a sealed key that gives way to another with the same variable name, because
// DB_PASSWORD in a .env file does not set the key db.password.
func (d *Plan) unsealedKeys() (keys []string) {
	unwanted := make(map[string]string) // sealed keys, by variable
	for _, key := range d.KeptSealed {
		unwanted[variable(key)] = key
	}
	for _, c := range d.Changes {
		if c.Delete && typed.HoldsSealed(c.Old) {
			unwanted[variable(c.Key)] = c.Key
		}
	}
	for _, c := range d.Changes {
		switch {
		case c.Delete:
		case typed.Unseals(c.Old, c.Value):
			keys = append(keys, c.Key)
		case len(unwanted) > 0 && !c.Exists && !typed.HoldsSealed(c.Value) && unwanted[variable(c.Key)] != "":
			keys = append(keys, unwanted[variable(c.Key)])
		}
	}
	return keys
}

// variable returns the variable name of a whole key, or "" if it has none.
func variable(key string) string { return keyfile.EnvName(key, 0) }

// letters returns the letters and digits of a key, in upper case. They are the same for
// aws.secretAccessKey and AWS_SECRET_ACCESS_KEY.
func letters(key string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return unicode.ToUpper(r)
		}
		return -1
	}, key)
}

// variableKey matches a key whose last token is spelled like a variable.
var variableKey = regexp.MustCompile(`(^|\.)[A-Z_][A-Z0-9_]*$`)

// shadowedKeys returns the sealed keys for which d stores clear text under the name of their
// variable, such as STRIPE_API_KEY next to stripe.api_key. Any key next to a variable may have its
// name, so it lists their names, and then reads the values of those that match.
func (d *Plan) shadowedKeys(ctx context.Context, c *nats.Client) (keys []string, _ error) {
	written, names := make(map[string]bool), make(map[string]bool)
	for _, change := range d.Changes {
		if !change.Delete && variableKey.MatchString(change.Key) && !typed.HoldsSealed(change.Value) {
			written[change.Key], names[variable(change.Key)], names[letters(change.Key)] = true, true, true
		}
	}
	if len(written) == 0 {
		return nil, nil
	}
	matches := func(key string) bool { return !written[key] && (names[variable(key)] || names[letters(key)]) }
	internal := nats.Internal(private.Key{})
	list, err := c.List(ctx, d.Pattern, internal.Only([]string{request.CommonPattern(maps.Keys(written))}), internal.WithoutValues())
	if err != nil {
		return nil, err
	}
	var matching []string
	err = request.VisitAll(list, func(stored nats.Change) error {
		if matches(stored.Key) {
			matching = append(matching, fanout.SubjectForm(stored.Key))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	visit := func(stored nats.Change) error {
		if typed.HoldsSealed(stored.Value) && matches(stored.Key) {
			keys = append(keys, stored.Key)
		}
		return nil
	}
	_, _, err = request.NewLookup(c, d.Pattern, matching).List(ctx, visit)
	if request.NeedsWhole(err) { // that must not turn the check off
		keys = nil
		_, _, err = request.WholeLookup(c, d.Pattern).List(ctx, visit)
	}
	return keys, err
}

// UnsealFlag is for the commands that bring back earlier values.
type UnsealFlag struct {
	Unseal bool `env:"-" help:"Allow earlier clear text to replace a sealed value."`
}

// CheckUnsealed rejects changes that replace a sealed value with clear text, unless --unseal is set.
func (f UnsealFlag) CheckUnsealed(d *Plan) error { return f.CheckUnsealedKeys(d.unsealedKeys()) }

// CheckUnsealedKeys is like CheckUnsealed, for the keys that would lose their sealed values.
func (f UnsealFlag) CheckUnsealedKeys(keys []string) error {
	if f.Unseal || len(keys) == 0 {
		return nil
	}
	return &nats.Error{Code: nats.CodeBadRequest, Description: fmt.Sprintf(
		"this would replace the sealed value of %s with earlier clear text, so nothing was changed; pass --unseal to allow that", show.Keys(keys))}
}
