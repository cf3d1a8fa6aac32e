package broker

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
)

func flawsOf(t *testing.T, settings string) []string {
	t.Helper()
	c, err := ReadConfig(configFile(t, `authorization { users = [{user: admin, password: p}, {user: u, password: p, `+settings+`}] }`), nats.Subjects{})
	if err != nil {
		t.Fatalf("%s: %v", settings, err)
	}
	return c.Flaws()
}

func TestSoundRulesAreAccepted(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{
		`keys: {write: shop, read: flags}`,
		`keys: {read: ">"}, permissions: {publish: "kv.node.status"}`,
		`permissions: {publish: ">", subscribe: ">"}`,
		`permissions: {publish: [], subscribe: []}`,
		`permissions: {publish: "kv.node.metrics", subscribe: {deny: ">"}}`,
		`permissions: {publish: {deny: ">"}, subscribe: ["watch.>", "_watch.>"]}`,
		`permissions: {publish: ["kv.get.app.>", "kv.list.app"], subscribe: ["watch.app.*", "_watch.>", "_INBOX_u.>"]}`,
		`permissions: {publish: "kv.get.app.>", subscribe: "_INBOX.app.>"}`,
		`permissions: {publish: {deny: ">"}, subscribe: ["watch.*", "watch.>", "_INBOX.>"]}`,
		`permissions: {publish: {deny: ">"}, subscribe: ["watch.*", "watch.*.*"]}`,
		`permissions: {publish: {deny: ">"}, subscribe: {allow: "watch.>", deny: "watch.secret.>"}}`,
		`permissions: {publish: {allow: "kv.put.>", deny: "kv.put.secret.>"}, subscribe: ">"}`,
		`permissions: {publish: {deny: "kv.stale.>"}, subscribe: ">"}`,
	} {
		if got := flawsOf(t, settings); got != nil {
			t.Errorf("%s: %q, want no flaws", settings, got)
		}
	}
}

func TestBypassesAreFound(t *testing.T) {
	t.Parallel()
	for permissions, want := range map[string]string{
		`{subscribe: "watch.app.>"}`:                                                          "no publish rule",
		`{publish: {}, subscribe: ">"}`:                                                       "no publish rule",
		`{publish: "kv.get.app.>"}`:                                                           `add subscribe: "_INBOX_u.>"`,
		`{publish: ">", subscribe: ["watch.app.*", "watch.app.db.host"]}`:                     `subscribe to "watch.app.>"`,
		`{publish: {deny: "kv.put.>"}, subscribe: ">"}`:                                       `"kv.node.restore", "kv.node.members.change"]`,
		`{publish: {deny: "kv.node.members"}, subscribe: ">"}`:                                `["kv.node.members.change"]`,
		`{publish: {allow: ["kv.get.>", "kv.list"], deny: "kv.get.a.>"}, subscribe: "x"}`:     `["kv.list"]`,
		`{publish: {allow: ["kv.get.>", "kv.list"], deny: "kv.get.>"}, subscribe: "x"}`:       `["kv.list"]`,
		`{publish: {allow: "kv.since.a.b", deny: "kv.get.a.>"}, subscribe: "x"}`:              `["kv.since.a.>"]`,
		`{publish: {allow: "kv.batch.a.b", deny: "kv.put.*.b.c"}, subscribe: "x"}`:            `["kv.batch.*.b"]`,
		`{publish: {allow: "kv.stale.get.>", deny: "kv.*.a.>"}, subscribe: "x"}`:              `"kv.stale.get.a.>"`,
		`{publish: {allow: "kv.stale.list", deny: "kv.list.a"}, subscribe: "x"}`:              `["kv.stale.list"]`,
		`{publish: "kv.node.backup", subscribe: {allow: "watch.>", deny: "watch.a.*"}}`:       `["kv.node.backup"]`,
		`{publish: {allow: "kv.get.>", deny: "kv.get.a"}, subscribe: "watch.> q"}`:            `["watch.a"] to the deny list of subscribe`,
		`{publish: {allow: "x", deny: "watch.a"}, subscribe: "watch.>"}`:                      `["watch.a"] to the deny list of subscribe`,
		`{publish: "x", subscribe: {allow: "watch.>", deny: "watch.my key"}}`:                 `only to the queue group "key"`,
		`{publish: ">", subscribe: {deny: "watch.secret*"}}`:                                  "matches no key",
		`{publish: {deny: "kv.put.100%"}, subscribe: ">"}`:                                    "matches no key",
		`{publish: "kv.get.app.>", subscribe: ["watch.app.>", "_INBOX.>"]}`:                   `replace it with "_INBOX_u.>"`,
		`{publish: "kv.get.app.>", subscribe: "_INBOX.*.* q"}`:                                "exposes the replies",
		`{publish: "kv.get.app.>", subscribe: "_INBOX_admin.>"}`:                              "exposes the replies",
		`{publish: "kv.get.app.>", subscribe: {deny: ["watch.>", "_INBOX.>", "_INBOX_u.>"]}}`: "has no allow list",
	} {
		if got := flawsOf(t, "permissions: "+permissions); len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("%s: %q, want one flaw with %s", permissions, got, want)
		}
	}
}

// TestRightsAreComparedAsTheFileStatesThem: the rules that a node generates from a file depend on its
// release and its subjects, so they must not affect the digest.
func TestRightsAreComparedAsTheFileStatesThem(t *testing.T) {
	t.Parallel()
	digest := func(user, defaults string, subjects nats.Subjects) string {
		c, err := ReadConfig(configFile(t, "authorization { users = [{user: u, "+user+"}]\n"+defaults+"\n}"), subjects)
		if err != nil {
			t.Fatal(err)
		}
		return c.Users().Definitions.ByName["u"].Rights
	}
	const keys, defaults = `password: p, keys: {read: [x, y]}`, `default_permissions: {publish: a, subscribe: b}`
	first := digest(keys, "", nats.Subjects{})
	if want := "59be9b5086e5756671c6776c0c2421f3"; first != want {
		t.Errorf("digest = %s, want %s; if the same file has another digest than in the previous release, an upgraded node holds back its users", first, want)
	}
	for why, got := range map[string]string{
		"other generated rules":      digest(keys, "", nats.Subjects{KV: "store", Watch: "events"}),
		"another password and order": digest(`password: q, KEYS: {read: [y, x, x]}`, "", nats.Subjects{}),
		"defaults that do not apply": digest(keys, defaults, nats.Subjects{}),
	} {
		if got != first {
			t.Errorf("the digest changes with %s", why)
		}
	}
	seen := map[string]string{first: keys, digest("password: p", defaults, nats.Subjects{}): defaults}
	for _, stated := range []string{
		``, `keys: {write: [x, y]}`, `keys: {read: x}`, `keys: {read: [x, y]}, permissions: {publish: a}`,
		`permissions: {publish: a}`, `permissions: {subscribe: a}`, `permissions: {publish: {deny: a}}`,
		`permissions: {publish: []}`, `permissions: {subscribe: []}`, `allowed_connection_types: [WEBSOCKET]`,
	} {
		got := digest("password: p, "+stated, "", nats.Subjects{})
		if other, ok := seen[got]; ok {
			t.Errorf("%q and %q have the same digest", stated, other)
		}
		seen[got] = stated
	}
}

func TestUnquotedPasswordNeedsQuotes(t *testing.T) {
	t.Parallel()
	for _, layout := range []string{
		"authorization {\n users = [\n {\n user: shop\n password: PASSWORD\n }\n ]\n}\n",
		"authorization { users = [{user: a, password: fine}, {user: shop, password: PASSWORD, keys: {read: a}}] }",
		"authorization { users = [{pass = PASSWORD, user = shop}] }",
	} {
		for _, password := range []string{"Hd4,Zq7x", "Hd4;Zq7x", "Hd4 Zq7x", "Hd4}Zq7x", "Hd4]Zq7x", "Hd4,Zq7x=1", "73920184", "7392.0184", "7392k", "$Zq7x", "true", "[Zq7x", "{Zq7x", "Hd4'Zq7x"} {
			_, err := ReadConfig(configFile(t, strings.Replace(layout, "PASSWORD", password, 1)), nats.Subjects{})
			if err == nil {
				t.Errorf("%q in %q is accepted", password, layout)
				continue
			}
			_, text, _ := strings.Cut(err.Error(), ".conf: ")
			if !strings.Contains(text, "quotes") || strings.Contains(text, "remove") || strings.Contains(text, "Zq7x") || strings.Contains(text, "7392") {
				t.Errorf("%q in %q: %v; want advice about quotes, without the password", password, layout, err)
			}
		}
	}
}
