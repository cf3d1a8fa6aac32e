package keyfile

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

var (
	iniSection = regexp.MustCompile(`^\s*\[[^=]*\]\s*([;#].*)?$`)
	// jsonStart matches the first line of a JSON file, or a member of an object.
	jsonStart = regexp.MustCompile(`^([\[{]\s*($|["{\[\]}]|//|/\*)|"[^"]*"\s*:)`)
	yamlBlock = regexp.MustCompile(`^\s*[^\s=:]+:\s*([|>][-+]?\s*)?$`)
)

var errSectionHeader = fmt.Errorf("this is a section header of TOML or INI: pass --format toml for TOML; %w", ErrINI)

// checkProperty rejects a line from a file in another format. Java accepts any line as a property,
// which would turn such a file into nonsense keys. previous is the preceding property.
func checkProperty(line, previous string) error {
	text := strings.TrimLeft(line, " \t\f")
	if indent := len(line) - len(text); indent > len(previous)-len(strings.TrimLeft(previous, " \t\f")) && yamlBlock.MatchString(previous) {
		return errLooksLikeYAML
	}
	return otherSyntax(text)
}

var errLooksLikeYAML = errors.New("this looks like YAML, not a .properties file; pass --format yaml")

// otherSyntax returns an error if a line, without its indentation, belongs to another format.
func otherSyntax(text string) error {
	switch c := text[0]; {
	case (c == '{' || c == '[' || c == '"') && jsonStart.MatchString(text):
		return errors.New("this looks like JSON, not a .properties file; pass --format json")
	case c == '[' && iniSection.MatchString(text):
		return errSectionHeader
	case c == ';' || strings.HasPrefix(text, "// "):
		return errors.New("only # and ! start a comment in a .properties file; use one of them, or escape the name with a backslash")
	case c == '<' && (strings.HasPrefix(text, "<?") || strings.HasSuffix(strings.TrimSpace(text), ">") && !strings.Contains(text, "=")):
		return fmt.Errorf("this looks like XML, which is not supported; use %s", formatList)
	case c == '-' && (strings.TrimSpace(text) == "---" || strings.HasPrefix(text, "- ")):
		return errLooksLikeYAML
	case strings.HasPrefix(text, "export ") && exportedVariable.MatchString(text):
		return errors.New("this looks like a .env file, not a .properties file; pass --format env")
	}
	return nil
}

var exportedVariable = regexp.MustCompile(`^export +\w+=`)
