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
		{"docs/reference/cli.md", commandReference(t)},
		{"docs/reference/configuration.md", optionReference(node)},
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

// Every command documents its exit codes, and none of them depends on a flag that the command
// rejects.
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
	// The help also states the defaults that are computed at startup, without their host-dependent
	// values.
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

// guides maps a command to the page that explains it. The reference links there instead of
// repeating the rest of its help.
var guides = map[string]string{
	"watchcast node":    "[Configuration](configuration.md#options) for its flags, and [Running a cluster](../guide/cluster.md)",
	"watchcast history": "[History and undo](../guide/history.md#history-and-undo)",
	"watchcast revert":  "[History and undo](../guide/history.md#revert-one-key)",
	"watchcast watch": "[Watch from the command line](../guide/watching.md#watch-from-the-command-line) and " +
		"[Run a command on each change](../guide/sync.md#run-a-command-on-each-change)",
	"watchcast sync":      "[Sync and run](../guide/sync.md#sync-keys-to-files) and [its rules](sync-rules.md)",
	"watchcast run":       "[Sync and run](../guide/sync.md#run-a-program-with-keys-in-its-environment) and [its rules](sync-rules.md#the-program-under-run)",
	"watchcast rollout":   "[Rollouts](../guide/sync.md#rollouts) and [the statuses](sync-rules.md#rollout-statuses)",
	"watchcast hold":      "[Register a service](../guide/locks.md#register-a-service)",
	"watchcast lock":      "[Locks and held keys](../guide/locks.md)",
	"watchcast import":    "[Import and export](../guide/history.md#import-and-export) and [its rules](deploy-rules.md#what-import-writes)",
	"watchcast deploy":    "[Deploy from CI](../guide/deploys.md#deploy-from-ci) and [its rules](deploy-rules.md)",
	"watchcast export":    "[Import and export](../guide/history.md#import-and-export)",
	"watchcast restart":   "[Rolling upgrade](../guide/upgrading.md#rolling-upgrade)",
	"watchcast backup":    "[Backup and restore](../guide/backup.md)",
	"watchcast restore":   "[Restore the whole store](../guide/backup.md#restore-the-whole-store) and [deleted keys](../guide/backup.md#restore-deleted-keys)",
	"watchcast clients":   "[Find watchers and load](../guide/monitoring.md#find-watchers-and-load)",
	"watchcast retention": "[What is kept](../guide/history.md#what-is-kept)",
	"watchcast certs":     "[Node certificates](../guide/security.md#node-certificates)",
}

// statedAtTop matches the sentences that each command's help needs, but that the top of docs/reference/cli.md
// states for all.
var statedAtTop = regexp.MustCompile(`(The node's address comes from|The node need not be the leader,|--http can also be set with|Every flag can also be set) [^.]*\. ?`)

// obviousArgument matches the help of an argument that adds nothing to its name, its command's text
// and the top of docs/reference/cli.md.
var obviousArgument = regexp.MustCompile(`^(Key, in NATS subject form|Key or pattern|Value|Node ID|Backup file|Where to write the backup|Turn history on or off|ID of the new leader|.* are NATS wildcards)\.$`)

// flagGroup is a set of flags that several commands share, and that the reference lists once.
type flagGroup struct {
	title   string
	options []option
}

func flagGroups(t *testing.T) (groups []flagGroup) {
	var listed []option
	add := func(title string, commands ...string) {
		options := without(commonOptions(t, commands...), listed)
		groups, listed = append(groups, flagGroup{title, options}), append(listed, options...)
	}
	add("Client flags", "get", "watch", "lock")
	add("Request flags", "put", "get")
	add("Report flags", "watch", "hold")
	add("Sync and run flags", "sync", "run")
	add("Health check flags", "run", "hold")
	add("Admin flags", "health", "backup")
	add("Admin timeout", "status", "members")
	return groups
}

// extract replaces the group's flags among a command's with a link, if the command has most of
// them.
func (g flagGroup) extract(all []option) (rest []option, reference string) {
	different := without(g.options, all)
	if 2*len(different) >= len(g.options) {
		return all, ""
	}
	rest = without(all, g.options)
	missing := slices.DeleteFunc(different, func(o option) bool {
		return slices.ContainsFunc(rest, func(own option) bool { return own.name == o.name })
	})
	const maxNamed = 5
	switch {
	case len(missing) > 0:
		return rest, link(g.title) + " (without " + flagNames(missing) + ")"
	case len(g.options) <= maxNamed:
		return rest, fmt.Sprintf("[%s](#%s)", flagNames(g.options), anchor(g.title))
	}
	return rest, link(g.title)
}

func flagNames(options []option) string {
	var names []string
	for _, o := range options {
		names = append(names, code("--"+o.name))
	}
	return strings.Join(names, ", ")
}

// commandReference returns the generated part of docs/reference/cli.md.
func commandReference(t *testing.T) string {
	shared := flagGroups(t)
	var index, p page
	index.heading(2, "All commands")
	var names []string
	add := func(app *kong.Application, usage string) {
		names = append(names, fmt.Sprintf("[%s](#%s)", code(strings.TrimPrefix(app.Name, "watchcast ")), anchor(app.Name)))
		p.heading(2, app.Name)
		p.codeBlock(app.Name + usage)
		description, codes, _ := strings.Cut(app.Help, exitCodes)
		if guide, ok := guides[app.Name]; ok {
			summary, _, _ := strings.Cut(description, "\n\n")
			firstExample := regexp.MustCompile(`(?m)^    ` + app.Name + ` .*`).FindString(description)
			p.helpText(summary + "\n\n" + regexp.MustCompile(` +# `).ReplaceAllString(firstExample, "  # "))
			p.paragraph("See " + guide + ".")
		} else {
			p.helpText(statedAtTop.ReplaceAllString(description, ""))
		}
		for _, arg := range app.Positional {
			if !obviousArgument.MatchString(arg.Help) {
				p.paragraph(code(arg.Summary()) + ": " + escape(arg.Help))
			}
		}
		own := optionsOf(app)
		var links []string
		for _, s := range slices.Backward(shared) { // the most specific first
			if rest, reference := s.extract(own); reference != "" {
				own, links = rest, append(links, reference)
			}
		}
		if app.Name == "watchcast node" {
			own, links = nil, nil
		}
		p.options(own)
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
		add(app, cli.Synopsis(app))
	}
	subscriber := cli.Describe(t.Context(), watch.Subscriber)
	add(subscriber, subscriber.Summary())
	for _, s := range shared {
		p.heading(2, s.title)
		p.options(s.options)
	}
	index.paragraph(strings.Join(names, ", "))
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

// optionReference returns the generated part of docs/reference/configuration.md.
func optionReference(node *kong.Application) string {
	var p page
	p.heading(2, "Options")
	p.paragraph("These flags control the command itself, and do not belong in the config file:")
	p.options(slices.DeleteFunc(optionsOf(node), func(o option) bool { return !slices.Contains(commandLineOnly, o.name) }))
	titles, groups := nodeGroups(node)
	for _, title := range titles {
		p.heading(3, title)
		var options []option
		for _, f := range groups[title] {
			options = append(options, optionOf(f))
		}
		p.options(options)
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
