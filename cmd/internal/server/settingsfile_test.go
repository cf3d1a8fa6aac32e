package server

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// settingsPath is the configuration file that the packages install.
const settingsPath = "../../../deploy/watchcast.yaml"

var writeSettings = flag.Bool("write-settings", false, "write "+settingsPath+" anew")

// TestSettingsFile: the configuration file of the packages has every setting of a node, with the
// default and the text of --help. A node accepts the file.
func TestSettingsFile(t *testing.T) {
	t.Parallel()
	want := settingsFile(t)
	if *writeSettings {
		if err := os.WriteFile(settingsPath, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if is, err := os.ReadFile(settingsPath); err != nil || string(is) != want {
		t.Errorf("%s does not match the flags (%v); run: go test -run TestSettingsFile ./cmd/internal/server -args -write-settings", settingsPath, err)
	}
	f, code, done := parseNode("node", "", []string{"--config", settingsPath}, os.Stdout, os.Stderr)
	if done || code != cli.OK || f.Data != "/var/lib/watchcast" {
		t.Errorf("a node takes it with exit code %d, and has its data in %q", code, f.Data)
	}
}

const settingsHead = `# Settings of the node that watchcast.service runs. Each is a flag of "watchcast node". A line that
# begins with # has no effect; it shows the default, or the form of the value. After a change:
#
#     systemctl restart watchcast
#
# Secrets can stay out of this file, which every user can read: /etc/watchcast/environment, if it
# exists, has variables for the service, such as WATCHCAST_CLUSTER_SECRET=...
`

func settingsFile(t *testing.T) string {
	t.Helper()
	parser, err := kong.New(&flags{}, kong.Vars{"version": ""})
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	b.WriteString(settingsHead)
	group := ""
	for _, f := range parser.Model.Flags {
		if slices.Contains([]string{"help", "config", "version", "check"}, f.Name) {
			continue
		}
		of := "Log"
		if f.Group != nil {
			of = f.Group.Title
		}
		if of != group {
			group = of
			fmt.Fprintf(&b, "\n\n### %s\n", group)
		}
		b.WriteString("\n" + comment(f.Help))
		if f.Name == "data" {
			b.WriteString("data: /var/lib/watchcast\n")
			continue
		}
		fmt.Fprintf(&b, "#%s: %s\n", f.Name, example(f))
	}
	return b.String()
}

// example returns a value of a flag for the file: its default, which may only be in the help, or its
// placeholder.
func example(f *kong.Flag) string {
	said := regexp.MustCompile(`\(default: (\S+)\)\.$`).FindStringSubmatch(f.Help)
	switch {
	case f.IsBool():
		return "false"
	case f.HasDefault:
		return f.Default
	case said != nil:
		return said[1]
	}
	return f.PlaceHolder
}

// comment returns a text as lines that begin with #.
func comment(text string) string {
	var b strings.Builder
	line := "#"
	for word := range strings.FieldsSeq(text) {
		if len(line)+1+len(word) > 100 {
			b.WriteString(line + "\n")
			line = "#"
		}
		line += " " + word
	}
	return b.String() + line + "\n"
}
