package main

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
	"github.com/watchcast/watchcast/cmd/internal/watch"
)

var update = flag.Bool("update", false, "rewrite the files that are generated from the flags")

const (
	regenerate = "go test ./cmd/watchcast -run TestReferenceIsCurrent -update"

	// marker separates the hand-written top of a page from the generated rest.
	marker = "<!-- Generated from here on. To update: " + regenerate + " -->\n"
)

// The command reference, the configuration reference and the packaged config file match the flags.
func TestReferenceIsCurrent(t *testing.T) {
	node := describe(t, "node")
	for _, file := range []struct{ path, generated string }{
		{"docs/cli.md", commandReference(t)},
		{"docs/configuration.md", optionReference(node)},
		{"deploy/watchcast.yaml", packagedConfig(node)},
	} {
		data, err := os.ReadFile("../../" + file.path)
		if err != nil {
			t.Fatal(err)
		}
		want := file.generated
		if strings.HasSuffix(file.path, ".md") {
			prose, _, found := strings.Cut(string(data), marker)
			if !found {
				t.Fatalf("%s lacks the line %q", file.path, marker)
			}
			want = prose + marker + want
		}
		if *update {
			if err := os.WriteFile("../../"+file.path, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		} else if string(data) != want {
			t.Errorf("%s does not match the flags; run: %s", file.path, regenerate)
		}
	}
}

// Every command documents its exit codes, and none of them depends on a flag that the command rejects.
func TestExitCodesMentionOnlyAcceptedFlags(t *testing.T) {
	for _, name := range commands {
		if name == "completion" {
			continue
		}
		app := describe(t, name)
		_, codes, found := strings.Cut(app.Help, exitCodes)
		if !found {
			t.Errorf("%s --help lists no exit codes", name)
		}
		for _, mentioned := range regexp.MustCompile(`--[a-z-]+`).FindAllString(codes, -1) {
			if !slices.ContainsFunc(app.Flags, func(f *kong.Flag) bool { return "--"+f.Name == mentioned }) {
				t.Errorf("%s --help lists an exit code for %s, which is not one of its flags", name, mentioned)
			}
		}
	}
}

func describe(t *testing.T, name string) *kong.Application {
	t.Helper()
	app := cli.Describe(t.Context(), commandOf(name))
	if app == nil {
		t.Fatalf("cannot describe the command %s", name)
	}
	return app
}

// option is what the references show of a flag.
type option struct {
	name, usage, variable, fallback string
	help                            string // without the default
}

var statedDefault = regexp.MustCompile(` \(default: ([^()]+)\)`)

func optionOf(f *kong.Flag) option {
	o := option{name: f.Name, usage: "--" + f.Name, help: statedDefault.ReplaceAllString(f.Help, "")}
	if f.Short != 0 {
		o.usage = fmt.Sprintf("-%c, %s", f.Short, o.usage)
	}
	if !f.IsBool() {
		o.usage += " " + f.FormatPlaceHolder()
	}
	if len(f.Envs) > 0 && f.Envs[0] != "-" {
		o.variable = f.Envs[0]
	}
	// The help also states the defaults that are computed at startup, without their host-dependent values.
	if stated := statedDefault.FindStringSubmatch(f.Help); stated != nil {
		o.fallback = stated[1]
	}
	return o
}

func optionsOf(app *kong.Application) (all []option) {
	for _, f := range app.Flags {
		if f != app.HelpFlag && !f.Hidden {
			all = append(all, optionOf(f))
		}
	}
	return all
}

// commandReference returns the generated part of docs/cli.md.
func commandReference(t *testing.T) string {
	shared := []struct {
		title   string
		options []option
	}{
		{"Client flags", commonOptions(t, "get", "watch", "lock")},
		{"Admin flags", commonOptions(t, "health", "backup")},
	}
	var index, p page
	index.heading(2, "All commands")
	index.header("Command", "Purpose")
	add := func(app *kong.Application, usage string) {
		summary, _ := firstSentence(app.Help)
		index.row(link(app.Name), escape(summary))
		p.heading(2, app.Name)
		p.codeBlock(app.Name + usage)
		description, codes, _ := strings.Cut(app.Help, exitCodes)
		p.helpText(description)
		if len(app.Positional) > 0 {
			p.header("Argument", "Description")
			for _, arg := range app.Positional {
				p.row(code(arg.Summary()), escape(arg.Help))
			}
		}
		own := optionsOf(app)
		var links []string
		for _, s := range shared {
			if rest := without(own, s.options); len(rest)+len(s.options) == len(own) {
				own, links = rest, append(links, link(s.title))
			}
		}
		if app.Name == "watchcast node" {
			own, links = nil, []string{"see [Configuration](configuration.md#options)"}
		}
		p.options(own, false)
		if len(links) > 0 {
			p.paragraph("More flags: " + strings.Join(links, ", ") + ".")
		}
		p.exitCodes(codes)
	}
	for _, name := range commands {
		if name == "completion" { // has no flags, and so no model
			usage, text, _ := strings.Cut(completionText, "\n\n")
			app := &kong.Application{Node: &kong.Node{Name: "watchcast completion", Help: text}}
			add(app, strings.TrimPrefix(usage, "Usage: "+app.Name))
			continue
		}
		app := describe(t, name)
		add(app, app.Summary())
	}
	subscriber := cli.Describe(t.Context(), watch.Subscriber)
	add(subscriber, subscriber.Summary())
	for _, s := range shared {
		p.heading(2, s.title)
		p.options(s.options, false)
	}
	return index.String() + p.String()
}

// commonOptions returns the flags that are identical in all of the named commands.
func commonOptions(t *testing.T, names ...string) []option {
	common := optionsOf(describe(t, names[0]))
	for _, name := range names[1:] {
		common = without(common, without(common, optionsOf(describe(t, name))))
	}
	return common
}

func without(all, some []option) []option {
	return slices.DeleteFunc(slices.Clone(all), func(o option) bool { return slices.Contains(some, o) })
}

// commandLineOnly are the flags of a node that do not belong in a config file.
var commandLineOnly = []string{"config", "version", "check"}

// nodeGroups returns the titles of the groups of node flags in order, and the flags of each group.
func nodeGroups(node *kong.Application) (titles []string, groups map[string][]*kong.Flag) {
	groups = make(map[string][]*kong.Flag)
	for _, f := range node.Flags {
		if f == node.HelpFlag || slices.Contains(commandLineOnly, f.Name) {
			continue
		}
		title := "Logging"
		if f.Group != nil {
			title = f.Group.Title
		}
		if groups[title] == nil {
			titles = append(titles, title)
		}
		groups[title] = append(groups[title], f)
	}
	return titles, groups
}

// optionReference returns the generated part of docs/configuration.md.
func optionReference(node *kong.Application) string {
	var p page
	p.heading(2, "Options")
	p.paragraph("These flags control the command itself, and do not belong in the config file:")
	p.options(slices.DeleteFunc(optionsOf(node), func(o option) bool { return !slices.Contains(commandLineOnly, o.name) }), false)
	titles, groups := nodeGroups(node)
	for _, title := range titles {
		p.heading(3, title)
		var options []option
		for _, f := range groups[title] {
			options = append(options, optionOf(f))
		}
		p.options(options, true)
	}
	return p.String()
}

const packagedConfigHead = `# Configuration of the node that watchcast.service runs. Each key is a flag of "watchcast node".
# Commented-out lines show the default, or the form of the value. To apply a change:
#
#     systemctl restart watchcast
#
# Every user can read this file. Keep secrets in /etc/watchcast/environment instead, as variables
# such as WATCHCAST_CLUSTER_SECRET=...
`

// packagedConfig returns deploy/watchcast.yaml.
func packagedConfig(node *kong.Application) string {
	var b strings.Builder
	b.WriteString(packagedConfigHead)
	titles, groups := nodeGroups(node)
	for _, title := range titles {
		fmt.Fprintf(&b, "\n\n### %s\n", title)
		for _, f := range groups[title] {
			fmt.Fprintf(&b, "\n%s\n", wrap(f.Help, "# ", "# ", 100))
			switch fallback := optionOf(f).fallback; {
			case f.Name == "data":
				b.WriteString("data: /var/lib/watchcast\n")
			case f.IsBool():
				fmt.Fprintf(&b, "#%s: false\n", f.Name)
			case fallback != "" && !strings.Contains(fallback, " "):
				fmt.Fprintf(&b, "#%s: %s\n", f.Name, fallback)
			default:
				fmt.Fprintf(&b, "#%s: %s\n", f.Name, f.FormatPlaceHolder())
			}
		}
	}
	return b.String()
}
