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
