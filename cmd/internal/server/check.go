package server

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/admin"
	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// check implements --check. It prints every error and warning about the configuration, one per
// line, and starts nothing. Warnings do not affect the exit code.
func check(name, text string, args []string, stdout, stderr io.Writer) int {
	// In an operator's shell, this variable tells the admin commands where the nodes are.
	if variable := cli.VariableOf("http"); strings.Contains(os.Getenv(variable), "://") || admin.IsHTTPList(os.Getenv(variable)) {
		os.Unsetenv(variable)
	}
	var problems []string
	s := settings{args: args}
	f := &flags{}
	for {
		_, code, done, err := cli.Read(f, name, text, s.args, stdout, stderr, nodeOptions(s.loader(f))...)
		if done {
			return code
		}
		if err == nil {
			break
		}
		problems = append(problems, strings.Split(strings.TrimSpace(err.Error()), "\n")...)
		if !s.without(err.Error()) {
			return printProblems(problems, name, stdout, stderr)
		}
		f = &flags{}
	}
	for _, err := range f.variableErrors() {
		problems = append(problems, err.Error())
	}
	if err := f.checkData(); err != nil {
		problems = append(problems, err.Error())
	}
	config := f.config(nil)
	for _, err := range config.Check() {
		problems = append(problems, explain(err))
	}
	for _, line := range config.Warnings() {
		fmt.Fprintln(stderr, name+": warning:", cli.Printable(line))
	}
	return printProblems(problems, name, stdout, stderr)
}

func printProblems(problems []string, name string, stdout, stderr io.Writer) int {
	for _, line := range problems {
		fmt.Fprintln(stderr, name+":", cli.Printable(line))
	}
	if len(problems) > 0 {
		return cli.Usage
	}
	fmt.Fprintln(stdout, "the configuration is valid")
	return cli.OK
}

// settings holds a node's unparsed configuration. The parser stops at the first error, so check
// removes the offending setting and parses the rest again.
type settings struct {
	args    []string
	dropped []string // flags to ignore in the file
	lenient bool     // unknown keys in the file have been reported, so ignore them
}

// WORKAROUND(alecthomas/kong): remove when its errors identify the flag. The patterns match only
// the start of a message, because a value or a path follows. TestCheck pins them.
var (
	flagIn     = regexp.MustCompile(`^(?:unknown flag )?--([a-z][a-z-]*)`)
	positionIn = regexp.MustCompile(`^(?:unknown flag|unexpected argument) in position (\d+)`)
	argumentIn = regexp.MustCompile(`^unexpected argument (\S+)`)
)

// without removes the setting that a parser error is about: from the command line if it is there,
// otherwise from the environment, otherwise from the file. It reports whether it removed one.
func (s *settings) without(message string) bool {
	if strings.HasPrefix(message, "the --config file contains ") || strings.HasPrefix(message, "the --config file sets ") {
		s.lenient = true
		return true
	}
	if m := positionIn.FindStringSubmatch(message); m != nil {
		position, _ := strconv.Atoi(m[1]) // it matched digits
		return s.blank(position-1, position)
	}
	if m := argumentIn.FindStringSubmatch(message); m != nil {
		return s.cut(func(arg string) bool { return arg == m[1] })
	}
	flag := "config" // errors without a flag are about the file
	if m := flagIn.FindStringSubmatch(message); m != nil {
		flag = m[1]
	}
	if s.cut(func(arg string) bool { return arg == "--"+flag || strings.HasPrefix(arg, "--"+flag+"=") }) {
		return true
	}
	variable := cli.VariableOf(flag)
	if _, set := os.LookupEnv(variable); set {
		return os.Unsetenv(variable) == nil
	}
	if flag == "config" || slices.Contains(s.dropped, flag) {
		return false
	}
	s.dropped = append(s.dropped, flag)
	return true
}

// cut removes the first argument that matches, and its value if that is a separate argument.
func (s *settings) cut(matches func(arg string) bool) bool {
	at := slices.IndexFunc(s.args, matches)
	if at < 0 {
		return false
	}
	end := at + 1
	needsValue := strings.HasPrefix(s.args[at], "--") && !strings.Contains(s.args[at], "=")
	if needsValue && end < len(s.args) && !strings.HasPrefix(s.args[end], "--") {
		end++
	}
	return s.blank(at, end)
}

// blank replaces arguments with a flag that changes nothing, so that the others keep the positions
// that errors refer to. It reports whether that has changed them.
func (s *settings) blank(from, to int) bool {
	before := s.args
	s.args = slices.Concat(before[:from], slices.Repeat([]string{"--check"}, to-from), before[to:])
	return !slices.Equal(s.args, before)
}

// loader returns [flags.load] without the settings that were removed.
func (s *settings) loader(f *flags) kong.ConfigurationLoader {
	return func(r io.Reader) (kong.Resolver, error) {
		if _, err := f.load(r); err != nil {
			return nil, err
		}
		for _, flag := range s.dropped {
			delete(f.file, flag)
		}
		if s.lenient {
			return kong.ResolverFunc(f.file.Resolve), nil
		}
		return f.file, nil
	}
}
