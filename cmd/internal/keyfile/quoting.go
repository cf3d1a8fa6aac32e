package keyfile

import (
	"regexp"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
)

var (
	templateAction = regexp.MustCompile(`\{\{.*?\}\}|\{%.*?%\}`)
	rubySymbol     = regexp.MustCompile(`^:[A-Za-z_]\w*$`)
)

// hasQuotedAction reports whether text has a Go or Jinja template action with a character that
// double quotes would escape.
func hasQuotedAction(text string) bool {
	return slices.ContainsFunc(templateAction.FindAllString(text, -1), func(action string) bool { return strings.ContainsAny(action, `"\`) })
}

// avoidsEscapes reports whether a value is written without double quotes, whose escapes would break
// its template code for a program that expands the file before parsing it. [checkQuoting] accepts
// <% only in double quotes.
func avoidsEscapes(text string) bool {
	return strings.ContainsAny(text, `"\`) && templateAction.MatchString(text) && !strings.HasPrefix(text, "{{") && !strings.Contains(text, "<%")
}

// checkQuoting rejects a YAML name or scalar whose meaning depends on how it is quoted. Keys do not
// record that, and [Codec.Encode] would write it in double quotes. Text that already has the form
// that Encode writes is accepted, so every export can be imported.
func checkQuoting(key string, n document.Node) error {
	const (
		template = "%s contains template code, which would be written back in quotes and break; render the template first, or put the text in double quotes"
		symbol   = "%s contains a Ruby symbol, which would be written back as a string; put it in double quotes if it is one"
	)
	switch {
	case n.BareName && (strings.Contains(n.Name, "<%") || hasQuotedAction(n.Name)),
		n.Bare && n.Kind == document.String && strings.Contains(n.Text, "<%") && !blockYAML(n.Text):
		return document.Errorf(n.Line, template, fanout.SubjectForm(key))
	case n.BareName && rubySymbol.MatchString(n.Name), n.Plain && rubySymbol.MatchString(n.Text):
		return document.Errorf(n.Line, symbol, fanout.SubjectForm(key))
	}
	return nil
}

// checkQuotingInside is [checkQuoting] for everything in a list or a wrapper.
func checkQuotingInside(key string, n document.Node) error {
	for _, child := range n.Children {
		if err := checkQuoting(key, child); err != nil {
			return err
		}
		if err := checkQuotingInside(key, child); err != nil {
			return err
		}
	}
	return nil
}
