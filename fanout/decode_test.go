package fanout_test

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

type database struct {
	Host    string
	Port    int
	Timeout time.Duration
}

type logging struct{ Level string }

type appSettings struct {
	logging
	Pin      string `json:"code"`
	Tag      string
	MaxConns uint8
	Debug    bool
	Hosts    []string
	DB       *database
	Shards   map[string]database
	Replicas []database
	Addr     netip.Addr
	Cert     []byte
	Extra    any
	Retries  map[int]time.Duration
	Skipped  string `json:"-"`
}

func defaultSettings() appSettings {
	return appSettings{
		logging: logging{"info"}, MaxConns: 4, Hosts: []string{"x", "y"},
		DB: &database{Host: "localhost", Port: 1}, Shards: map[string]database{"eu": {Port: 2}},
	}
}

// stateWith returns a mirror's state with the given key=value pairs.
func stateWith(t *testing.T, pairs ...string) *fanout.State {
	t.Helper()
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer bus.Close()
	for _, pair := range pairs {
		key, value, _ := strings.Cut(pair, "=")
		if _, err := bus.Put(key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	m, err := bus.Mirror(t.Context(), ">")
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	return m.State()
}

func TestDecode(t *testing.T) {
	s := stateWith(t, `app.code="0123"`, "app.tag=1.10", "app.max_conns=8\n", "app.debug=true", `app.hosts=["a"]`, "app.level=null",
		"app.db={}", "app.db.timeout=5s", "app.shards.eu.host=e", `app.shards.example%2Eorg={"port":3}`, `app.replicas=[{"timeout":"1m"}]`,
		"app.addr=10.0.0.1", "app.cert=\xff", "app.extra.a=1", "app.extra.b=text", "app.skipped=x", "app.unknown=1", "app.unknown.a=1",
		"apple.tag=other")
	want := appSettings{
		logging: logging{"info"}, Pin: "0123", Tag: "1.10", MaxConns: 8, Debug: true, Hosts: []string{"a"},
		DB:       &database{"localhost", 1, 5 * time.Second},
		Shards:   map[string]database{"eu": {Host: "e", Port: 2}, "example.org": {Port: 3}},
		Replicas: []database{{Timeout: time.Minute}},
		Addr:     netip.MustParseAddr("10.0.0.1"), Cert: []byte{0xff}, Extra: map[string]any{"a": 1.0, "b": "text"},
	}
	defaults := defaultSettings()
	for _, prefix := range []string{"app", "app.", "app.>"} {
		got := defaults
		if err := s.Decode(prefix, &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v", prefix, got, err, want)
		}
	}
	if err := s.Decode("absent", &defaults); err != nil || !reflect.DeepEqual(defaults, defaultSettings()) {
		t.Errorf("the defaults became %+v, %v", defaults, err)
	}
	var all struct{ App logging }
	if err := stateWith(t, "app.level=debug").Decode("", &all); err != nil || all.App.Level != "debug" {
		t.Errorf("without a prefix: got %+v, %v", all, err)
	}
}

// TestDecodeEmptyName: the key "app." is the member "" of app, at any level.
func TestDecodeEmptyName(t *testing.T) {
	var got map[string]any
	want := map[string]any{"": "a", "db": map[string]any{"": "b"}}
	if err := stateWith(t, "app.=a", "app.db.=b").Decode("app", &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

// client is a section that decodes itself, and refers to things that are not settings.
type client struct {
	Host   string
	Log    *slog.Logger
	Output io.Writer
	Since  time.Time
	Self   *client
}

func (c *client) UnmarshalText(text []byte) error {
	c.Host = string(text)
	return nil
}

func TestDecodeKeepsDependencies(t *testing.T) {
	defaults := &client{Log: slog.Default(), Output: new(bytes.Buffer), Since: time.Now()}
	defaults.Self = defaults
	got := struct{ Client *client }{defaults}
	if err := stateWith(t, "client=db1").Decode("", &got); err != nil {
		t.Fatal(err)
	}
	if c := got.Client; c.Host != "db1" || c.Log != defaults.Log || c.Output != defaults.Output || c.Since.Location() != time.Local {
		t.Errorf("got %+v; want %+v with the host db1", c, defaults)
	}
	if defaults.Host != "" {
		t.Errorf("the default host became %q", defaults.Host)
	}
}

// The methods of these types add to the current value.
type (
	textList    []string
	jsonList    []string
	textSet     map[string]bool
	wrappedList struct{ items textList }
)

func (l *textList) UnmarshalText(text []byte) error {
	*l = append(*l, strings.Split(string(text), ",")...)
	return nil
}

func (l *jsonList) UnmarshalJSON(data []byte) error {
	var items []string
	if err := json.Unmarshal(data, &items); err != nil || items == nil {
		return io.ErrUnexpectedEOF
	}
	*l = append(*l, items...)
	return nil
}

func (s textSet) UnmarshalText(text []byte) error {
	s[string(text)] = true
	return nil
}

func (w *wrappedList) UnmarshalText(text []byte) error { return w.items.UnmarshalText(text) }

// acl is a section that decodes itself.
type acl struct{ Allow, Deny textList }

func (a *acl) UnmarshalJSON(data []byte) error {
	type plain acl
	return json.Unmarshal(data, (*plain)(a))
}

func TestDecodeReplacesListTypes(t *testing.T) {
	type lists struct {
		Text    textList
		Pointer *textList
		JSON    jsonList
		Set     textSet
		Wrapped wrappedList
		ByName  map[string]textList
		ACL     acl
	}
	all := func(item string) lists {
		return lists{
			textList{item}, &textList{item}, jsonList{item}, textSet{item: true}, wrappedList{textList{item}},
			map[string]textList{"x": {item}}, acl{Allow: textList{item}, Deny: textList{"default"}},
		}
	}
	defaults := all("*")
	got := defaults
	err := stateWith(t, "text=a", "pointer=a", `json=["a"]`, "set=a", "wrapped=a", "byname.x=a", "acl.allow=a").Decode("", &got)
	if want := all("a"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if !reflect.DeepEqual(defaults, all("*")) {
		t.Errorf("the defaults became %+v", defaults)
	}
}

// mode has a method that would turn null into a value.
type mode string

func (m *mode) UnmarshalJSON(data []byte) error {
	*m = mode(strings.Trim(string(data), `"`))
	return nil
}

func TestDecodeAcceptsNullForEveryType(t *testing.T) {
	type settings struct {
		Level   slog.Level
		Pointer *slog.Level
		Levels  []slog.Level
		List    jsonList
		Mode    mode
	}
	got := settings{slog.LevelWarn, new(slog.LevelWarn), nil, jsonList{"*"}, "safe"}
	err := stateWith(t, "level=null", "pointer=null", `levels=[null,"error"]`, "list=null", "mode=null").Decode("", &got)
	if want := (settings{Level: slog.LevelWarn, Levels: []slog.Level{0, slog.LevelError}, Mode: "safe"}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestDecodeErrorNamesTheKey(t *testing.T) {
	for pairs, want := range map[string]string{
		"app.db.port=many":                `key "app.db.port": it is a string, but should be an integer`,
		`app.db.port="80"`:                `key "app.db.port": it is a string`,
		"app.max_conns=300":               `key "app.max_conns": it is the number 300`,
		"app.debug=yes":                   `key "app.debug": it is a string, but should be true or false`,
		"app.db.timeout=30":               `key "app.db.timeout": it should be a duration with a unit`,
		"app.retries.often=1s":            `key "app.retries.often": the name "often" is not a valid int`,
		"app.retries.429=1":               `key "app.retries.429": it should be a duration`,
		"app.addr=nowhere":                `key "app.addr": ParseAddr`,
		"app.db=postgres":                 `key "app.db": it is a string, but should be an object`,
		"app.tag.a=1":                     `key "app.tag": it is an object, but should be a string`,
		`app.replicas=[{},{"port":true}]`: `key "app.replicas" at [1].port: it is true or false`,
		"app.max-conns=1 app.max_conns=2": `key "app.max-conns" and key "app.max_conns" both match the field MaxConns`,
	} {
		got := defaultSettings()
		err := stateWith(t, append(strings.Fields(pairs), "app.level=debug", "app.shards.eu.port=9")...).Decode("app", &got)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v; want %s", pairs, err, want)
		}
		if !reflect.DeepEqual(got, defaultSettings()) {
			t.Errorf("%s: a failed Decode changed the target to %+v", pairs, got)
		}
	}
	if err := new(fanout.State).Decode("app", appSettings{}); err == nil {
		t.Error("Decode accepted a target that is not a pointer")
	}
	if err := new(fanout.State).Decode("app.*", new(appSettings)); err == nil {
		t.Error("Decode accepted a wildcard")
	}
}
