package broker

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/rights"
)

// A user's keys setting is our only addition to the syntax of nats-server.

const keysExample = `write it as keys: {write: ["shop"], read: ["flags"]}`

// withoutKeysErrors removes the complaints about the keys of users from an error of nats-server's option parser, which
// fills in the options regardless. It compares positions, so that keys in any other place remains an error. Warnings
// are dropped, as [server.ProcessConfigFile] does.
func withoutKeysErrors(err error, tree map[string]any) error {
	all, ok := err.(interface{ Errors() []error })
	if !ok {
		return err
	}
	expected := make(map[string]bool)
	for _, user := range userBlocks(tree["authorization"]) {
		for name, value := range user {
			at, ok := value.(interface {
				SourceFile() string
				Line() int
				Position() int
			})
			if ok && strings.EqualFold(name, "keys") {
				expected[fmt.Sprintf("%s:%d:%d: unknown field %q", at.SourceFile(), at.Line(), at.Position(), name)] = true
			}
		}
	}
	return errors.Join(slices.DeleteFunc(all.Errors(), func(e error) bool { return expected[e.Error()] })...)
}

// expandKeys replaces the permissions of each user who has keys. default_permissions does not apply to such a user.
func expandKeys(o *server.Options, authorization any, s nats.Subjects) error {
	blocks := make(map[string]map[string]any)
	for _, user := range userBlocks(authorization) {
		if len(lookup(user, "keys")) == 0 {
			continue
		}
		if len(lookup(user, "user", "username", "nkey")) > 1 { // the keys could end up with the wrong one
			return errors.New("a user with keys has more than one of user, username and nkey; keep one")
		}
		blocks[userName(user)] = user // nats-server rejects duplicate names
	}
	for name, p := range grants(o) {
		settings := lookup(blocks[name], "keys")
		if len(settings) == 0 {
			continue
		}
		if len(ownPermissions(blocks[name])) == 0 {
			*p = nil
		}
		keys, err := parseKeys(settings)
		if err == nil {
			*p, err = keys.Permissions(name, s, *p)
		}
		if err != nil {
			return fmt.Errorf("keys of the user %q: %w", name, err)
		}
	}
	return nil
}

func parseKeys(settings []any) (keys rights.Keys, err error) {
	block, ok := settings[0].(map[string]any)
	if !ok || len(settings) > 1 {
		return keys, errors.New("it must be a single block; " + keysExample)
	}
	for _, name := range slices.Sorted(maps.Keys(block)) {
		prefixes := map[string]*[]string{"read": &keys.Read, "write": &keys.Write}[strings.ToLower(name)]
		if prefixes == nil {
			return keys, fmt.Errorf("unknown field %q; %s", name, keysExample)
		}
		list, ok := block[name].([]any)
		if !ok {
			list = []any{block[name]}
		}
		for _, value := range list {
			prefix, ok := value.(string)
			if !ok {
				return keys, fmt.Errorf("%s contains %v, which is not a string; put each prefix in quotes", name, value)
			}
			*prefixes = append(*prefixes, prefix)
		}
	}
	return keys, nil
}
