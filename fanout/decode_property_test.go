package fanout_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// section validates itself.
type section struct {
	Host    string
	Verify  bool
	Labels  map[string]int
	Backups []string
	Limit   *int
}

func (s *section) UnmarshalJSON(data []byte) error {
	type plain section
	if err := json.Unmarshal(data, (*plain)(s)); err != nil || s.Host != "bad" {
		return err
	}
	return errors.New("the host is bad")
}

// nameSet adds to an unexported map. With that as its only field, it would start empty.
type nameSet struct {
	names map[string]bool
	added int
}

func (s *nameSet) UnmarshalText(text []byte) error {
	if s.names == nil {
		s.names = make(map[string]bool)
	}
	s.names[string(text)] = true
	s.added++
	return nil
}

// optional writes through an unexported pointer, and gives null a meaning.
type optional struct{ value *int }

func (o *optional) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &o.value) }

type upperName string

func (u *upperName) UnmarshalText(text []byte) error {
	*u = upperName(strings.ToUpper(string(text)))
	return nil
}

type point struct{ X, Y int }

type Proxy struct {
	*Proxy
	URL      string
	Shadowed int
	Twice    int
	Tie      int
}

type tuning struct {
	Depth  int
	Twice  int
	Winner int `json:"Tie"`
}

// everything has a field for each rule of encoding/json.
type everything struct {
	*Proxy
	*tuning
	point    `json:"origin"`
	Shadowed int
	Case     int
	CASE     int
	Quoted   int `json:",string"`
	Omitted  int `json:"-"`
	Section  section
	Pointer  *section
	Set      nameSet
	Optional optional
	Big      *big.Int
	Number   json.Number
	Raw      json.RawMessage
	ByInt    map[int]int
	ByUint   map[uint8]bool
	ByAddr   map[netip.Addr]int
	ByName   map[upperName]int
	Pair     [2]point
	List     []int
	Any      any
	Boxed    any
}

// randomDefaults returns equal values for equal seeds, which share no memory.
func randomDefaults(seed uint64) everything {
	newSection := func() *section {
		return &section{"localhost", true, map[string]int{"a": 1}, []string{"x", "y"}, new(3)}
	}
	e := everything{
		Proxy: &Proxy{URL: "proxy", Shadowed: 1, Twice: 2, Tie: 3}, tuning: &tuning{4, 5, 6}, point: point{7, 8},
		Shadowed: 9, Case: 10, CASE: 11, Quoted: 12, Omitted: 14, Section: *newSection(), Pointer: newSection(),
		Set: nameSet{names: map[string]bool{"a": true}}, Optional: optional{new(15)}, Big: big.NewInt(16), Number: "17", Raw: []byte("[18]"),
		ByInt: map[int]int{503: 3}, ByUint: map[uint8]bool{1: true}, ByAddr: map[netip.Addr]int{netip.IPv6Loopback(): 1},
		ByName: map[upperName]int{"A": 1, "B": 2}, Pair: [2]point{{1, 2}, {3, 4}}, List: []int{1, 2}, Any: map[string]any{"a": 1.0}, Boxed: &point{5, 6},
	}
	random := rand.New(rand.NewPCG(seed, 0))
	for _, field := range reflect.ValueOf(&e).Elem().Fields() {
		if field.CanSet() && random.IntN(3) == 0 {
			field.SetZero()
		}
	}
	return e
}

// shape describes random JSON objects. Each member is a shape, or a string of JSON values that are
// separated by spaces.
type shape map[string]any

var (
	sectionShape = shape{"host": `"db1" "db2" "bad"`, "verify": "false", "labels": shape{"a": "5", "b": "6"}, "backups": `["z"] []`, "limit": "7"}
	pointShape   = shape{"x": "20", "Y": "21"}
	everyShape   = shape{
		"url": `"other"`, "shadowed": "30", "twice": "31", "tie": "32", "depth": "33", "origin": pointShape, "case": "34", "CASE": "35",
		"quoted": `"36"`, "omitted": "38", "unknown": "39", "section": sectionShape, "pointer": sectionShape, "set": `"b"`,
		"optional": "40", "big": "41 123456789012345678901234567890", "number": `4.2 "42" 43 "many"`, "raw": `[1] "x"`,
		"byint": shape{"429": "5", "-1": "6", "503": "7"}, "byuint": shape{"1": "false", "2": "true", "256": "true"},
		"byaddr": shape{"::1": "2", "::2": "3"}, "byname": shape{"a": "3", "c": "4"}, "pair": `[] [{"x":9}] [{},{"y":9},{}]`,
		"list": "[] [9] [7,8,9] 9", "any": shape{"b": `2 "c" [1]`}, "boxed": pointShape,
	}
)

// mapElement matches the keys for which null keeps a default in Decode, but not in encoding/json.
var mapElement = regexp.MustCompile(`^app\.by\w+\.`)

// generate returns a random JSON value of a shape, and the same value as key=value pairs at or
// under key.
func generate(random *rand.Rand, key string, of any) (value string, pairs []string) {
	members, isObject := of.(shape)
	switch {
	case random.IntN(12) == 0 && !mapElement.MatchString(key):
		value = "null"
	case !isObject:
		values := strings.Fields(of.(string))
		value = values[random.IntN(len(values))]
	default:
		var parts []string
		for _, name := range slices.Sorted(maps.Keys(members)) {
			if random.IntN(3) == 0 {
				member, more := generate(random, key+"."+name, members[name])
				parts, pairs = append(parts, fmt.Sprintf("%q:%s", name, member)), append(pairs, more...)
			}
		}
		value = "{" + strings.Join(parts, ",") + "}"
	}
	if len(pairs) == 0 || random.IntN(4) == 0 {
		pairs = []string{key + "=" + value}
	}
	return value, pairs
}

// TestDecodeMatchesEncodingJSON avoids only the differences that Decode documents.
func TestDecodeMatchesEncodingJSON(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	for seed := range uint64(1000) {
		document, pairs := generate(rand.New(rand.NewPCG(seed, 1)), "app", everyShape)
		want := randomDefaults(seed)
		wantErr := json.Unmarshal([]byte(document), &want)
		if wantErr != nil {
			want = randomDefaults(seed)
		}
		defaults := randomDefaults(seed)
		got := defaults
		if err := stateWith(t, pairs...).Decode("app", &got); (err == nil) != (wantErr == nil) || !reflect.DeepEqual(got, want) {
			t.Fatalf("seed %d, keys %q:\n got %+v, %v\nwant %+v, %v", seed, pairs, got, err, want, wantErr)
		}
		if !reflect.DeepEqual(defaults, randomDefaults(seed)) {
			t.Fatalf("seed %d, keys %q: the defaults became %+v", seed, pairs, defaults)
		}
	}
}
