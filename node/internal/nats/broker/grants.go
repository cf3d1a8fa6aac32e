package broker

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// grants yields the name and the permissions of every user. For an NKey user the name is the key.
func grants(o *server.Options) iter.Seq2[string, **server.Permissions] {
	return func(yield func(string, **server.Permissions) bool) {
		for _, u := range o.Users {
			if !yield(u.Username, &u.Permissions) {
				return
			}
		}
		for _, u := range o.Nkeys {
			if !yield(u.Nkey, &u.Permissions) {
				return
			}
		}
	}
}

// tighten rewrites the permissions in o so that they grant no more than the file appears to.
func tighten(o *server.Options, authorization any, s nats.Subjects) error {
	empty := emptyLists(authorization)
	for name, p := range grants(o) {
		tight, err := rights.Tighten(*p, s)
		if err != nil {
			return fmt.Errorf("the user %q: %w", name, err)
		}
		if empty[name].publish {
			tight.Publish = &server.SubjectPermission{Deny: []string{">"}}
		}
		if empty[name].subscribe {
			tight.Subscribe = &server.SubjectPermission{Deny: []string{">"}}
		}
		*p = tight
	}
	return nil
}

// emptyAllow records which allow lists of a user are present but empty.
type emptyAllow struct{ publish, subscribe bool }

// emptyLists finds the empty allow lists in the authorization block, by user. nats-server parses an
// empty list as no list, which allows everything, so only the raw settings show the difference. The
// aliases are those of nats-server.
func emptyLists(authorization any) map[string]emptyAllow {
	isEmpty := func(rule any) bool {
		return slices.ContainsFunc(append(lookup(rule, "allow"), rule), func(v any) bool {
			list, ok := v.([]any)
			return ok && len(list) == 0
		})
	}
	byUser := make(map[string]emptyAllow)
	for _, user := range userBlocks(authorization) {
		if len(lookup(user, "keys")) > 0 {
			continue // its allow lists are derived, and never empty
		}
		blocks := ownPermissions(user)
		if len(blocks) == 0 {
			blocks = lookup(authorization, "default_permission", "default_permissions", "permissions")
		}
		var e emptyAllow
		for _, block := range blocks {
			e.publish = e.publish || slices.ContainsFunc(lookup(block, "pub", "publish", "import"), isEmpty)
			e.subscribe = e.subscribe || slices.ContainsFunc(lookup(block, "sub", "subscribe", "export"), isEmpty)
		}
		byUser[userName(user)] = e
	}
	return byUser
}

// userBlocks returns the entries of users in the authorization block, which may be [plain] or as
// parsed.
func userBlocks(authorization any) (blocks []map[string]any) {
	authorization, _ = unwrap(authorization)
	for _, users := range lookup(authorization, "users") {
		users, _ = unwrap(users)
		list, _ := users.([]any)
		for _, user := range list {
			user, _ = unwrap(user)
			if block, ok := user.(map[string]any); ok {
				blocks = append(blocks, block)
			}
		}
	}
	return blocks
}

func userName(user map[string]any) (name string) {
	for _, v := range lookup(user, "user", "username", "nkey") {
		name, _ = v.(string)
	}
	return name
}

func ownPermissions(user map[string]any) []any {
	return lookup(user, "permission", "permissions", "authorization")
}

// lookup returns the values in a block of settings under any of the names, ignoring case.
func lookup(block any, names ...string) (values []any) {
	settings, _ := block.(map[string]any)
	for key, value := range settings {
		if slices.Contains(names, strings.ToLower(key)) {
			values = append(values, value)
		}
	}
	return values
}
