package broker

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
)

func oneUserWith(permissions string) string {
	return `authorization { users = [{user: u, password: p, permissions: ` + permissions + `}] }`
}

// TestEmptyListAllowsNothing covers each way to write an empty allow list.
func TestEmptyListAllowsNothing(t *testing.T) {
	t.Parallel()
	const nkey = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4"
	for text, want := range map[string]emptyAllow{
		oneUserWith(`{publish: []}`):                                                                                  {publish: true},
		oneUserWith(`{Sub: []}`):                                                                                      {subscribe: true},
		oneUserWith(`{import: {ALLOW: []}, export: {allow: []}}`):                                                     {true, true},
		oneUserWith(`{pub: {allow: [], deny: "a"}, sub: {deny: "a"}}`):                                                {publish: true},
		oneUserWith(`{publish: {deny: []}, subscribe: "a"}`):                                                          {},
		"NONE: []\n" + oneUserWith(`{subscribe: $NONE}`):                                                              {subscribe: true},
		`authorization { users = [{nkey: ` + nkey + `, permission: {publish: []}}] }`:                                 {publish: true},
		`authorization { default_permissions: {publish: []}, users = [{username: u, password: p}] }`:                  {publish: true},
		`authorization { permissions: {subscribe: []}, users = [{nkey: ` + nkey + `}] }`:                              {subscribe: true},
		`authorization { default_permissions: {pub: []}, users = [{user: u, password: p, permissions: {pub: "a"}}] }`: {},
	} {
		c, err := ReadConfig(configFile(t, text), nats.Subjects{})
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		var got emptyAllow
		for _, p := range grants(natsOptions(c)) {
			got.publish = (*p).Publish != nil && slices.Contains((*p).Publish.Deny, ">")
			got.subscribe = (*p).Subscribe != nil && slices.Contains((*p).Subscribe.Deny, ">")
		}
		if got != want {
			t.Errorf("%s: denies everything: %+v, want %+v", text, got, want)
		}
	}
}

func TestPermissionWarnings(t *testing.T) {
	t.Parallel()
	for permissions, want := range map[string]string{
		`{publish: ">", subscribe: ">"}`: "",
		`{publish: ["kv.get.app.>", "kv.list.app"], subscribe: ["watch.app.*", "_watch.>", "_INBOX_u.>"]}`: "",
		`{publish: "kv.get.>", subscribe: {deny: ">"}}`:                                                    "",
		`{publish: {deny: ">"}, subscribe: ["watch.*", "watch.>", "_INBOX.>"]}`:                            "",
		`{publish: {deny: ">"}, subscribe: ["watch.*", "watch.*.*"]}`:                                      "",
		`{publish: {deny: ">"}, subscribe: {allow: "watch.>", deny: "watch.secret.>"}}`:                    "",
		`{publish: {allow: "kv.put.>", deny: "kv.put.secret.>"}, subscribe: ">"}`:                          "",

		`{publish: [], subscribe: ">"}`:                                                   "an empty allow list allows nothing",
		`{subscribe: "watch.app.>"}`:                                                      "no publish rule",
		`{publish: {}, subscribe: ">"}`:                                                   "no publish rule",
		`{publish: "kv.get.app.>"}`:                                                       "no subscribe rule",
		`{publish: ">", subscribe: ["watch.app.*", "watch.app.db.host"]}`:                 `allowing "watch.app.*" also lets NATS clients subscribe to "watch.app.>"`,
		`{publish: {deny: "kv.put.>"}, subscribe: ">"}`:                                   "can change these keys through kv.batch, kv.node.restore;",
		`{publish: {allow: ["kv.get.>", "kv.list"], deny: "kv.get.a.>"}, subscribe: "x"}`: "can read these keys through kv.list;",
		`{publish: "kv.node.backup", subscribe: {allow: "watch.>", deny: "watch.a.*"}}`:   "can read these keys through kv.node.backup;",
		`{publish: {allow: "kv.get.>", deny: "kv.get.a"}, subscribe: "watch.>"}`:          "can read these keys through watch.a;",
		`{publish: ">", subscribe: {deny: "watch.my key"}}`:                               `applies only to the queue group "key"`,
		`{publish: ">", subscribe: {deny: "watch.secret*"}}`:                              "matches no key",
		`{publish: {deny: "kv.put.100%"}, subscribe: ">"}`:                                "matches no key",
		`{publish: "kv.get.app.>", subscribe: ["watch.app.>", "_INBOX.>"]}`:               "exposes the replies to other users",
	} {
		c, err := ReadConfig(configFile(t, oneUserWith(permissions)), nats.Subjects{})
		if err != nil {
			t.Fatalf("%s: %v", permissions, err)
		}
		got := c.Warnings(nats.Subjects{})
		if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0], want)) {
			t.Errorf("%s: warnings %q, want %q", permissions, got, want)
		}
	}
}

func TestSharedWarningIsOneLine(t *testing.T) {
	t.Parallel()
	text := `authorization { default_permissions: {subscribe: ">"}, users = [`
	for _, name := range strings.Fields("a b c d e") {
		text += "{user: " + name + ", password: p}\n"
	}
	c, err := ReadConfig(configFile(t, text+"] }"), nats.Subjects{})
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Warnings(nats.Subjects{}); len(got) != 1 || !strings.HasPrefix(got[0], `users "a", "b", "c" and 2 more: `) {
		t.Errorf("warnings = %q, want one that lists three users and counts the rest", got)
	}
}

func TestUnenforceableFilesAreRejected(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		oneUserWith(`{publish: {deny: "kv.put.a` + strings.Repeat("\u00a0", 9) + `"}}`): "too much non-ASCII white space",
		"accounts: [A]\n" + oneUserWith(`{subscribe: $accounts}`):                       "it defines accounts",
	} {
		if _, err := ReadConfig(configFile(t, text), nats.Subjects{}); !errors.Is(err, errs.ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
