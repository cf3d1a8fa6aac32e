package dial

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
)

func TestDefaultNameYieldsToTheApplication(t *testing.T) {
	named := []nats.Option{nats.Name("mine")}
	for _, options := range [][]nats.Option{slices.Concat(named, Options()), slices.Concat(Options(), named)} {
		o := nats.GetDefaultOptions()
		for _, option := range options {
			if err := option(&o); err != nil {
				t.Fatal(err)
			}
		}
		if o.Name != "mine" {
			t.Errorf("the name is %q; want mine", o.Name)
		}
	}
}
