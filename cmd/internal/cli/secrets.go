package cli

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/internal/base/redact"
)

// WORKAROUND(alecthomas/kong): remove the matching of messages when its errors have types.
// TestNoOutputContainsASecret pins them.
var (
	valueLikeAFlag = regexp.MustCompile(`(?s)^(--[a-z-]+): expected .*; perhaps try `)
	unknownInput   = regexp.MustCompile(`(?s)^(unknown flag|unexpected argument) (.*?)(, did you mean .*)?$`)
	quotedText     = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
)

// shortWord matches an argument that is too short to be a secret, such as a misplaced subcommand.
var shortWord = regexp.MustCompile(`^[a-z][a-z0-9]{0,4}$`)

// secretFlag matches the flags whose value continues in the next argument if it has a space and no
// quotes.
var secretFlag = regexp.MustCompile(`^--(password|user|cluster-secret)(=|$)`)

// withoutSecrets rewrites an error of the parser, which quotes whatever it does not expect. That is
// often a secret: one that starts with a dash, as a PEM file does, or one that the shell has split
// at a space.
func withoutSecrets(err error, args []string) error {
	text := err.Error()
	if m := valueLikeAFlag.FindStringSubmatch(text); m != nil {
		return fmt.Errorf("%s needs a value; if that starts with a dash, write %[1]s=VALUE", m[1])
	}
	m := unknownInput.FindStringSubmatch(text)
	if m == nil {
		return errors.New(quotedText.ReplaceAllStringFunc(text, func(quoted string) string {
			if plain, err := strconv.Unquote(quoted); err == nil && strings.Contains(plain, "@") {
				return strconv.Quote(redact.URL(plain))
			}
			return quoted
		}))
	}
	kind, input, isTypo := m[1], m[2], m[3] != ""
	isFlag := kind == "unknown flag"
	switch {
	case isFlag && (isTypo || !strings.HasPrefix(input, "--") || redact.IsName(input[2:])): // of a short flag, it quotes one letter
		return err
	case !isFlag && shortWord.MatchString(input) && !slices.ContainsFunc(args, secretFlag.MatchString):
		return err
	}
	position := len(args)
	for position > 1 && args[position-1] != input && !strings.HasPrefix(args[position-1], input+"=") {
		position--
	}
	return fmt.Errorf("%s in position %d", kind, position)
}

// checkPaths checks the flags, variables and arguments that take a path. It rejects a key, because
// errors about the file would quote it. It also rejects -, which users take for a standard stream.
func checkPaths(ctx *kong.Context) error {
	values := slices.Clone(ctx.Model.Positional)
	for _, f := range ctx.Flags() {
		values = append(values, f.Value)
	}
	for _, v := range values {
		path, name := reflect.Indirect(v.Target), "--"+v.Name
		if v.Flag == nil {
			name = "<" + v.Name + ">"
		}
		if v.Flag == nil && v.IsSlice() && path.Len() > 0 { // as in sync, where patterns precede it
			path = path.Index(path.Len() - 1)
		}
		switch {
		case !slices.Contains([]string{"FILE", "DIR", "PATH"}, v.Tag.PlaceHolder) || path.Kind() != reflect.String:
		case path.String() == "-":
			return fmt.Errorf("%s is -, but it cannot be standard input or output; pass a path, or ./- for a file of that name", name)
		case redact.IsKey(path.String()):
			return KeyInsteadOfPath(name)
		}
	}
	return nil
}

// KeyInsteadOfPath returns the error for a flag that holds the content of a key file.
func KeyInsteadOfPath(flag string) error {
	return fmt.Errorf("%s contains a key or certificate; save it in a file, and pass the path", flag)
}
