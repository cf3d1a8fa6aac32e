package typed

import (
	"cmp"
	"encoding/json"
	"log/slog"
	"math/big"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// TestDecodeAcceptsTheNewlineOfEcho: only a string keeps it, and a wrong value is still rejected.
func TestDecodeAcceptsTheNewlineOfEcho(t *testing.T) {
	type settings struct {
		Timeout time.Duration
		Level   slog.Level
		Address netip.Addr
		Text    string
	}
	var root Section
	for key, value := range map[string]string{"timeout": "30s\n", "level": "warn\r\n", "address": "::1\n", "text": "hello\n"} {
		root.Add(Entry{Key: key, Value: []byte(value)}, key)
	}
	var got settings
	want := settings{30 * time.Second, slog.LevelWarn, netip.IPv6Loopback(), "hello\n"}
	if err := root.Decode(&got); err != nil || got != want {
		t.Errorf("decoded %+v, %v; want %+v", got, err, want)
	}
	for key, value := range map[string]string{"timeout": "30\n", "level": "loud\n", "address": "\n"} {
		var wrong Section
		wrong.Add(Entry{Key: key, Value: []byte(value)}, key)
		if wrong.Decode(&got) == nil {
			t.Errorf("%q was accepted as the %s", value, key)
		}
	}
}

func TestDecodeFollowsFormsAndLayers(t *testing.T) {
	type pool struct {
		MaxConns int    `json:"maxConns,omitzero"`
		Host     string `json:"host,omitzero"`
	}
	type settings struct {
		N      int             `json:"n,omitzero"`
		On     *bool           `json:"on,omitzero"`
		Text   *string         `json:"text,omitzero"`
		List   []int           `json:"list,omitzero"`
		Big    *big.Int        `json:"big,omitzero"`
		Any    any             `json:"any,omitzero"`
		Dotted int             `json:"example.org/scrape,omitzero"`
		DB     pool            `json:"db,omitzero"`
		Limits map[string]int  `json:"limits,omitzero"`
		Sites  map[string]pool `json:"sites,omitzero"`
	}
	for keys, want := range map[string]string{ // the result, the ignored keys, or the error
		"any.a=80;string any.b=;json any.c=off;bare any.d=0x1F;bare any.e=1e3;bare": `{"any":{"a":"80","b":null,"c":"off","d":31,"e":"1e3"}}`,
		"n=80;string on=true;string list=[1];string big=41;string":                  `{"n":80,"on":true,"list":[1],"big":41}`,
		"n=1_000;bare on=off;bare text=0x1F;bare":                                   `{"n":1000,"on":false,"text":"0x1F"}`,
		`text="a";string`:    `{"text":"\"a\""}`,
		"text=null;string":   `{"text":"null"}`,
		"text=;json n=;json": `{}`,
		"n=0644;bare":        `key "n": it is a string, but should be an integer`,
		"on=off;string":      `key "on": it is a string, but should be true or false`,

		"db.host=a;;1 example.org/scrape=1":              `{"example.org/scrape":1,"db":{"host":"a"}}`,
		"example%2Eorg/scrape=1 limits.a%2Eb=2":          `{"example.org/scrape":1,"limits":{"a.b":2}}`,
		"sites.a.b.host=x;;2 sites.a.b.maxConns=1":       `{"sites":{"a.b":{"maxConns":1,"host":"x"}}}`,
		"sites.a.host=x;;1,2 sites.a.maxConns=;json;1,2": `{"sites":{"a":{"host":"x"}}}`,
		"sites.a.host=x;;1 sites.b.c={};json;1":          `{"sites":{"a":{"host":"x"},"b.c":{}}}`,
		"limits.a.b=1;;1,2 sites.a.b=;json;1":            `{"limits":{"a.b":1},"sites":{"a.b":{}}}`,
		"sites.a.b=80;json;1":                            `key "sites.a.b": it is a number`,
		"limits.a=1 limits.a.b=2 any.a=1 any.a.b=2":      `{"any":{"a":1,"a.b":2},"limits":{"a":1,"a.b":2}}`,
		"n=1 n.x=2 db=on db.host=a":                      `{"n":1,"db":{"host":"a"}} n.x db`,
		`db={"host":"a"} | db.maxConns=2`:                `{"db":{"maxConns":2,"host":"a"}}`,
		"db.maxConns=1 db.host=a | DB.max_conns=2":       `{"db":{"maxConns":2,"host":"a"}}`,
		"db.max_conns=1 db.max-conns=1 | db.MAX_CONNS=2": `{"db":{"maxConns":2}}`,
		"n=1 | N=null":                                  `{}`,
		"db.host=a | DB=;json":                          `{}`,
		"db.host=a | DB=;blank":                         `{"db":{"host":"a"}}`,
		"db.host=a | DB={};json":                        `{"db":{"host":"a"}}`,
		"n=1 | N=;blank":                                `{"n":1}`,
		"on=False;json text=False;json":                 `{"on":false,"text":"False"}`,
		"db.host=a | DB=null":                           `{"db":{"host":"a"}}`,
		"n.x=1 db=false | N=2 db.host=a":                `{"n":2,"db":{"host":"a"}}`,
		"db.maxConns=1 | db.max_conns=2 db.max-conns=3": `key "db.max_conns" and key "db.max-conns" both match`,
	} {
		var root Section
		for _, e := range entriesOf(t, keys) {
			root.Add(e, e.Key)
		}
		var got settings
		var ignored string
		err := root.Decode(Checked{&got, func(s *Section, _ ForeignTag) {
			for e := range s.Entries {
				ignored += " " + e.Key
			}
		}})
		data, marshalErr := json.Marshal(got)
		if err = cmp.Or(err, marshalErr); err != nil && !strings.HasPrefix(err.Error(), want) || err == nil && string(data)+ignored != want {
			t.Errorf("%s: got %s%s, %v; want %s", keys, data, ignored, err, want)
		}
	}
}
