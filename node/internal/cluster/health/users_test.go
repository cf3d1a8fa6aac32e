package health

import "testing"

func TestQuotasIgnoreDefaultsAndOlderNodes(t *testing.T) {
	t.Parallel()
	own := Quotas{Prefixes: "a", Store: 1, Derived: true}
	for other, want := range map[Quotas]bool{
		{}:                                       false,
		{Prefixes: "a", Store: 2, Derived: true}: false,
		{Prefixes: "a", Store: 1}:                false,
		{Prefixes: "a", Store: 2}:                true,
		{Prefixes: "b", Store: 1, Derived: true}: true,
	} {
		if got := own.differ(other); got != want {
			t.Errorf("%+v differs: %v, want %v", other, got, want)
		}
	}
}
