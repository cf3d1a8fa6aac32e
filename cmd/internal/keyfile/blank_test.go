package keyfile

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/kv/form"
)

var blank = form.Fields{Type: form.JSON, Blank: true}.Form()

// TestExportKeepsBlanks: as a null, a blank would remove keys from earlier layers.
func TestExportKeepsBlanks(t *testing.T) {
	entries := []Entry{{Key: "blank", Form: blank}, {Key: "expiring", Form: blank, TTL: time.Minute}, {Key: "null", Form: form.Form{Type: form.JSON}}}
	for _, format := range []Format{JSON, YAML, TOML} {
		data, err := Encode(format, entries)
		if err != nil {
			t.Fatal(err)
		}
		back, err := Decode(format, data)
		if err != nil || len(back) != len(entries) {
			t.Fatalf("%s\nreads as %+v, %v", data, back, err)
		}
		for i, e := range sorted(back) {
			if want := entries[i]; !same(e, want) || e.Type != want.Type || e.IsBlank() != want.IsBlank() {
				t.Errorf("%s\nhas the entry %+v, want %+v", data, e, want)
			}
		}
	}
}

func TestBlankOverridesNoVariable(t *testing.T) {
	all, err := Codec{Format: Env}.Variables([]Entry{{Key: "db-host", Form: blank, Layer: 1}, {Key: "db.host", Value: []byte("a")}})
	if err != nil || len(all) != 1 || string(all[0].Value) != "a" {
		t.Errorf("the variables are %+v, %v; want DB_HOST=a", all, err)
	}
}
