//go:build released

package e2e

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/watchcast/watchcast/internal/testing/snippets"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// surfaceList has the names of the previous release.
const surfaceList = recordings + "/surface.txt"

const surfaceHeader = `# The commands, flags, variables, exit codes, routes, JSON fields and metrics of release %s, as SUBJECT: NAME...
# make record writes this file. To remove a name from the product, add a row to tools/breaks.txt.
`

// TestRecordedSurfaceRemains: this version has every command, flag, variable, exit code, route,
// JSON field and metric of the previous release. It reads the copy of the list to which
// tools/breaks.txt was applied.
func TestRecordedSurfaceRemains(t *testing.T) {
	t.Parallel()
	for _, line := range readSurface(t, released(t, "source/e2e/"+surfaceList)).without(surfaceOf(t, bin, "..")) {
		t.Errorf("this version lacks %s", line)
	}
}

// TestReleasedSurfaceIsListed: the list has every name of the previous release, so none can be
// deleted from it unnoticed. -record rewrites the list.
func TestReleasedSurfaceIsListed(t *testing.T) {
	t.Parallel()
	names := surfaceOf(t, released(t, ""), released(t, "source"))
	if *record {
		writeFile(t, surfaceList, fmt.Sprintf(surfaceHeader, releases(t)[0].version)+strings.Join(names.without(nil), "\n")+"\n")
	}
	for _, line := range names.without(readSurface(t, surfaceList)) {
		t.Errorf("%s lacks %s; restore it, or run make record", surfaceList, line)
	}
}

// A surface maps a subject, such as "flags of watchcast put", to its names.
type surface map[string][]string

func (s surface) add(subject string, names ...string) { s[subject] = append(s[subject], names...) }

// without returns a line for each subject with names that other lacks.
func (s surface) without(other surface) (lines []string) {
	for _, subject := range slices.Sorted(maps.Keys(s)) {
		names := slices.Compact(slices.Sorted(slices.Values(s[subject])))
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(other[subject], name) })
		if len(names) > 0 {
			lines = append(lines, subject+": "+strings.Join(names, " "))
		}
	}
	return lines
}

// readSurface reads the lines that [surface.without] returns.
func readSurface(t *testing.T, file string) surface {
	s := make(surface)
	for line := range strings.Lines(readFile(t, file)) {
		if line[0] != '#' {
			row := mustMatch(t, file, line, `^(.+?):( .*|\n)`)
			s.add(row[1], strings.Fields(row[2])...)
		}
	}
	return s
}

// findFile returns the path of a file under dir, whose folders differ between versions.
func findFile(t *testing.T, dir, name string) (found string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if filepath.Base(path) == name {
			found = path
		}
		return err
	})
	if err != nil || found == "" {
		t.Fatalf("found no %s under %s: %v", name, dir, err)
	}
	return found
}

// surfaceOf runs the binaries of either version, and reads the reference and the OpenAPI description
// in its source.
func surfaceOf(t *testing.T, programs, source string) surface {
	s := make(surface)
	s.addCommands(t, programs, source)

	n := startProgram(t, filepath.Join(programs, "node"), t.TempDir(), "--detailed-metrics")
	fill(n, "")
	s.addOutputs(t, programs, n)
	routes := s.addDescription(t, readFile(t, findFile(t, filepath.Join(source, "node"), "openapi.yaml")))
	s.addRoutes(n, append(routes, "GET /", "GET /v1/openapi.yaml"))
	s.addMetrics(t, n, source)
	return s
}

// groups returns the first group of each match of expression.
func groups(expression, text string) (all []string) {
	for _, match := range regexp.MustCompile(expression).FindAllStringSubmatch(text, -1) {
		all = append(all, match[1])
	}
	return all
}

// addCommands adds the commands that the help lists, with their flags, variables and documented
// exit codes.
func (s surface) addCommands(t *testing.T, programs, source string) {
	help := func(command string) string {
		words := append(strings.Fields(command), "--help")
		out, _ := exec.CommandContext(wait.Bounded(t), filepath.Join(programs, words[0]), words[1:]...).Output()
		if !strings.HasPrefix(string(out), "Usage: "+command+" ") {
			return "" // no such command
		}
		return string(out)
	}
	commands := []string{"node", "subscriber", "watchcast"}
	for _, program := range []string{"node", "watchcast"} {
		firstColumn := strings.Join(groups(`(?m)^ +([a-z]\S*(?: \S+)*)`, help(program)), " ")
		for _, word := range slices.Compact(slices.Sorted(slices.Values(groups(`([a-z]+)`, firstColumn)))) {
			commands = append(commands, program+" "+word)
		}
	}
	for _, command := range commands {
		text := help(command)
		if text == "" {
			continue
		}
		program, name, _ := strings.Cut(command, " ")
		s.add("commands", program)
		s.add("commands of "+program, strings.Fields(name)...)
		flags := groups(`(?m)^ {2,6}(?:-\w, )?(--[a-z][a-z0-9-]*)(?:=|  |$)`, text)
		s.add("flags of "+command, append(groups(`(?m)^  (-\w), --`, text), flags...)...)
		s.add("variables of "+command, variables(t, source, command, flags)...)
		for _, paragraph := range groups(`(?s)\nExit codes(:.*?)\n\n`, text) {
			s.add("exit codes of "+command, groups(`[:;,]\s+(\d+)\s`, paragraph)...)
		}
	}
}

// variables returns the environment variables of a command's flags. The help omits them, so they
// come from the reference, which TestReferenceIsCurrent compares with the parser.
func variables(t *testing.T, source, command string, flags []string) (all []string) {
	sections := make(map[string]string) // by the target of a link
	for section := range strings.SplitSeq(readFile(t, findFile(t, filepath.Join(source, "docs"), "cli.md")), "\n## ") {
		heading, text, _ := strings.Cut(section, "\n")
		sections["#"+strings.ToLower(strings.ReplaceAll(heading, " ", "-"))] = text
	}
	sections["configuration.md#options"] = readFile(t, findFile(t, filepath.Join(source, "docs"), "configuration.md"))

	name := command[strings.LastIndex(command, " ")+1:] // node backup is the same as watchcast backup
	text := sections["#watchcast-"+name] + sections["#"+name]
	for _, link := range groups(`\]\((\S+?)\)`, text) { // flags that several commands share have their own sections
		if !strings.HasPrefix(link, "#watchcast-") {
			text += sections[link]
		}
	}
	for _, flag := range flags {
		if found := groups("(?m)^\\| `(?:-\\w, )?"+flag+"(?: [^`]*)?` \\|([ ,`A-Z0-9_]*)\\|", text); len(found) > 0 {
			all = append(all, groups("`(\\w+)`", found[0])...)
		}
	}
	return all
}

// addOutputs runs commands against a node, and adds their exit codes and the fields that they
// print.
func (s surface) addOutputs(t *testing.T, programs string, n node) {
	for _, command := range []string{
		"watchcast put app.size 1 --json", "watchcast put app.size 2 --if-rev 0", "watchcast put", "watchcast get lease --json",
		"watchcast get missing", "watchcast list b.> --json", "watchcast history app.color --json", "watchcast revert app.color --json",
		"watchcast delete app.size --json", "watchcast delete missing", "watchcast watch app.color --count 1 --json",
		"watchcast status --json", "watchcast retention --json", "watchcast compare --json",
		"node health", "node remove missing", "node --no-such-flag", "subscriber app.color --state --count 1 --json",
	} {
		words := strings.Fields(command)
		cmd := exec.CommandContext(wait.Bounded(t), filepath.Join(programs, words[0]), words[1:]...)
		cmd.Env = append(os.Environ(), "WATCHCAST_SERVER="+n.url, "WATCHCAST_HTTP="+n.HTTPAddr())
		out, err := cmd.Output()
		if exit := new(exec.ExitError); err != nil && (!errors.As(err, &exit) || !exit.Exited()) {
			t.Fatalf("%s: %v", command, err)
		}
		s.add("exit code of "+command, fmt.Sprint(cmd.ProcessState.ExitCode()))
		s.add("fields of "+command, jsonFields(out)...)
	}
}

// addDescription adds the parameters, response headers and JSON fields in an OpenAPI description,
// and returns its routes.
func (s surface) addDescription(t *testing.T, text string) (routes []string) {
	var document map[string]any
	if err := yaml.Unmarshal([]byte(text), &document); err != nil {
		t.Fatal(err)
	}
	var walk func(subject, path string, v any)
	walk = func(subject, path string, v any) {
		for _, element := range as[[]any](v) {
			walk(subject, path, element)
		}
		object := as[map[string]any](v)
		if in, ok := object["in"].(string); ok {
			s.add(subject, fmt.Sprint(in, "=", object["name"]))
			return
		}
		for key, value := range object {
			switch key {
			case "$ref":
				var target any = document
				for _, name := range strings.Split(as[string](value), "/")[1:] {
					target = as[map[string]any](target)[name]
				}
				walk(subject, path, target)
			case "properties":
				for name, schema := range as[map[string]any](value) {
					s.add(subject, path+"."+name)
					walk(subject, path+"."+name, schema)
				}
			case "headers":
				for name := range as[map[string]any](value) {
					s.add(subject, "header="+name)
				}
			case "items":
				walk(subject, path+"[]", value)
			default:
				walk(subject, path, value)
			}
		}
	}
	for path, item := range as[map[string]any](document["paths"]) {
		for method, operation := range as[map[string]any](item) {
			if parts, ok := operation.(map[string]any); ok {
				route := strings.ToUpper(method) + " " + path
				routes = append(routes, route)
				walk("described request of "+route, "", []any{parts["parameters"], parts["requestBody"]})
				walk("described response of "+route, "", parts["responses"])
			}
		}
	}
	return routes
}

// as returns v if it is a T, and otherwise the zero value.
func as[T any](v any) T {
	result, _ := v.(T)
	return result
}

// addRoutes requests each route, and adds whether the node serves it and the fields of its
// response.
func (s surface) addRoutes(n node, routes []string) {
	bodies := map[string]string{
		"PUT /v1/kv/{key}":  "red",
		"POST /v1/batch":    `[{"op":"put","key":"b.1","value":"3"}]`,
		"PUT /v1/retention": `{"enabled":true}`,
	}
	const nowhere = "/v1/nowhere"
	_, notFound := n.request("GET", nowhere, "")
	for _, route := range slices.Sorted(slices.Values(routes)) {
		n.mustPut("app.color", "blue") // one route deletes it
		method, path, _ := strings.Cut(strings.NewReplacer("{key}", "app.color", "{id}", "missing").Replace(route), " ")
		query := ""
		if path == "/v1/watch" {
			query = "?match=app.color&initial"
		}
		status, body := n.request(method, path+query, bodies[route])
		if status == http.StatusMethodNotAllowed || strings.ReplaceAll(body, path, nowhere) == notFound {
			continue
		}
		s.add("route "+route, "exists")
		if status == http.StatusOK {
			s.add("route "+route, "succeeds")
		}
		s.add("fields of "+route, jsonFields([]byte(body))...)
	}
}

// request returns the status and the body of a response. The body of a stream is the data of its
// first change.
func (n node) request(method, path, body string) (int, string) {
	n.t.Helper()
	request, err := http.NewRequestWithContext(wait.Bounded(n.t), method, httpURL(n)+path, strings.NewReader(body))
	if err != nil {
		n.t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		n.t.Fatal(err)
	}
	defer response.Body.Close()
	if strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		for lines := bufio.NewScanner(response.Body); lines.Scan(); {
			if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok && strings.Contains(data, `"key"`) {
				return response.StatusCode, data
			}
		}
	}
	text, err := io.ReadAll(response.Body)
	if err != nil {
		n.t.Fatalf("%s %s: %v", method, path, err)
	}
	return response.StatusCode, string(text)
}

// jsonFields returns the path of every field in a sequence of JSON values, and nothing for other
// text.
func jsonFields(text []byte) (all []string) {
	var walk func(path string, v any)
	walk = func(path string, v any) {
		for _, element := range as[[]any](v) {
			walk(path+"[]", element)
		}
		for name, field := range as[map[string]any](v) {
			all = append(all, path+"."+name)
			walk(path+"."+name, field)
		}
	}
	for values := json.NewDecoder(bytes.NewReader(text)); ; {
		var v any
		if values.Decode(&v) != nil {
			return all
		}
		walk("", v)
	}
}

// addMetrics adds each metric with its type, and with each of its labels.
func (s surface) addMetrics(t *testing.T, n node, source string) {
	// A single node lacks some of the manual's metrics. TestMetricsAreDocumented compares these
	// with a cluster's.
	for _, page := range snippets.Pages(t, source) {
		if text := readFile(t, page); strings.Contains(text, "\n| `watchcast_") {
			s.add("documented metrics", groups("`(watchcast_\\w+)`", text)...)
		}
	}
	_, text := n.request("GET", "/metrics", "")
	for _, family := range strings.Split(text, "# TYPE ")[1:] {
		head := mustMatch(t, "a metric", family, `^(\S+) (\S+)`)
		s.add("metric "+head[1], head[2])
		for _, label := range groups(`[{,](\w+)="`, family) {
			s.add("metric "+head[1], "label="+label)
		}
	}
}
