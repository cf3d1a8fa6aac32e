package proctest

import (
	"os"
	"os/exec"
	"slices"
	"testing"
)

// TestDevelopersSettingsAreHidden: importing this package is enough. A process that a test starts
// keeps the settings that the test has given it.
func TestDevelopersSettingsAreHidden(t *testing.T) {
	const printVariable = "PRINT_SETTINGS"
	if os.Getenv(printVariable) != "" {
		os.Stdout.WriteString(os.ExpandEnv("$WATCHCAST_SERVER,$NATS_CONTEXT,$WATCHCAST_CONFIG,$XDG_CONFIG_HOME,$WATCHCAST_TEST_LONG"))
		os.Exit(0)
	}
	settings := []string{printVariable + "=1", "WATCHCAST_SERVER=a", "NATS_CONTEXT=b", "WATCHCAST_CONFIG=c", "XDG_CONFIG_HOME=/d", "WATCHCAST_TEST_LONG=1"}
	for _, c := range []struct {
		name string
		env  []string
		want string
	}{
		{"started by a developer", []string{isolatedVariable + "="}, ",," + os.DevNull + "," + os.DevNull + ",1"},
		{"started by a test", nil, "a,b,c,/d,1"},
	} {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = slices.Concat(os.Environ(), settings, c.env)
		if got, err := StandardOutput(cmd); err != nil || string(got) != c.want {
			t.Errorf("%s, a test binary has the settings %q, %v; want %q", c.name, got, err, c.want)
		}
	}
}
