package protocol

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// TestBlankIsInItsOwnHeader: clients of 0.21 reject any new bit in Watch-Forms.
func TestBlankIsInItsOwnHeader(t *testing.T) {
	all := []form.Form{{}, form.Fields{Type: form.JSON, Blank: true}.Form(), {Type: form.String}, {}}
	var forms Forms
	for _, f := range all {
		forms.Add(f)
	}
	h := nats.Header{}
	SetForms(h, forms.Take())
	if h.Get("Watch-Forms") != "AAIB" || h.Get("Watch-Layouts") != "AAE" { // 0 2 1, and 0 1
		t.Errorf("the headers are %v", h)
	}
	r := newReader(nil, FormsOf(h))
	for i, want := range all {
		if got := r.form(); got != want || r.err != nil {
			t.Errorf("entry %d has the form %+v, %v; want %+v", i, got, r.err, want)
		}
	}
}
