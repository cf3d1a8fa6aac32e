package broker

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
)

func userWith(settings string) string {
	return `authorization { users = [{user: u, password: p, ` + settings + `}] }`
}

// TestKeysLimitTheUser covers each way to write keys. A user whose keys were overlooked would have
// full access.
func TestKeysLimitTheUser(t *testing.T) {
	t.Parallel()
	const nkey = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4"
	const user = `{user: u, password: p, keys: {write: ["shop"]}}`
	for _, text := range []string{
		userWith(`keys: {write: ["shop"], read: []}`),
		userWith(`KEYS: {Write: shop}`),
		userWith(`keys: {write: shop}, permissions: {publish: [], subscribe: "orders.>"}`),
		"\ufeff" + userWith(`keys: {write: shop}`),
		"SHOP: {write: shop}\n" + userWith(`keys: $SHOP`),
		"SHOP: " + user + "\nauthorization { users = [$SHOP] }",
		"authorization { include users.conf\n }",
		`authorization { users = [{nkey: ` + nkey + `, keys: {write: shop}}] }`,
		`authorization { default_permissions: {publish: ">", subscribe: []}, users = [` + user + `] }`,
	} {
		file := configFile(t, text)
		if err := os.WriteFile(filepath.Join(filepath.Dir(file), "users.conf"), []byte("users = ["+user+"]"), 0o600); err != nil {
			t.Fatal(err)
		}
		roots := nats.Subjects{KV: "store", Watch: "events"}
		c, err := ReadConfig(file, roots)
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		for _, p := range grants(natsOptions(c)) {
			if p := *p; p == nil || !slices.Contains(p.Publish.Allow, "store.batch.shop") || slices.Contains(p.Publish.Allow, ">") ||
				!slices.Contains(p.Subscribe.Allow, "events.shop.>") || len(p.Publish.Deny)+len(p.Subscribe.Deny) > 0 {
				t.Errorf("%s: permissions = %+v, want events.shop.> allowed and nothing denied", text, p)
			}
		}
		if got := c.Flaws(); got != nil {
			t.Errorf("%s: flaws = %q, want none", text, got)
		}
	}
}

func TestInvalidKeysAreRejected(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		userWith(`keys: ["shop"]`):                                                             "must be a single block",
		userWith(`keys: {read: a}, Keys: {read: b}`):                                           "must be a single block",
		userWith(`keys: {wirte: ["shop"]}`):                                                    `keys of the user "u": unknown field "wirte"`,
		userWith(`keys: {read: [true]}`):                                                       "put each prefix in quotes",
		userWith(`keys: {read: ["shop.>"]}`):                                                   `write "shop"`,
		userWith(`keys: {write: ["*"]}`):                                                       `">" for every key`,
		userWith(`keys: {read: [""]}`):                                                         "not a key prefix",
		userWith(`keys: {read: ["shop."]}`):                                                    "not a key prefix",
		userWith(`keys: {read: ["shop%2E"]}`):                                                  "remove the dot",
		userWith(`keys: {read: ["my shop"]}`):                                                  "my%20shop",
		userWith(`username: v, keys: {read: a}`):                                               "more than one of user",
		userWith(`permissions: {keys: {read: a}}`):                                             `"keys"`,
		userWith(`keys: {read: a}, colour: red`):                                               `unknown field "colour"`,
		`authorization { keys: {read: a}, users = [{user: u, password: p, keys: {read: a}}] }`: `unknown field "keys"`,
	} {
		if _, err := ReadConfig(configFile(t, text), nats.Subjects{}); !errors.Is(err, errs.ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
