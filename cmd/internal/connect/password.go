package connect

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/base/redact"
	"github.com/watchcast/watchcast/internal/base/textfile"
)

// pipedPasswords holds the passwords that came from pipes, by path, because a pipe can be read only
// once.
var pipedPasswords sync.Map

// ReadPassword returns the password in the file of --password-file, without trailing whitespace.
func ReadPassword(path string) (string, error) {
	if password, ok := pipedPasswords.Load(path); ok {
		return password.(string), nil
	}
	text, err := textfile.Read(path)
	if err != nil {
		return "", fmt.Errorf("--password-file: %w", redact.FileError(err))
	}
	password := strings.TrimRight(string(text), "\n")
	if password == "" || strings.Contains(password, "\n") {
		return "", fmt.Errorf("--password-file: %s must contain the password on a single line", path)
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		pipedPasswords.Store(path, password)
	}
	return password, nil
}

// ChoosePassword clears either --password or --password-file if both are set, because a flag
// overrides a variable. variable is the name of the variable of --password, without the prefix.
func ChoosePassword(password, file *string, variable string) error {
	if *password == "" || *file == "" {
		return nil
	}
	switch inText, inFile := isVariable(variable, *password), isVariable(variable+"_FILE", *file); {
	case inText && inFile:
		return fmt.Errorf("%[1]s and %[1]s_FILE are mutually exclusive; set only one", cli.Environment+"_"+variable)
	case inText:
		*password = ""
	case inFile:
		*file = ""
	default:
		return errors.New("--password and --password-file are mutually exclusive; pass only one")
	}
	return nil
}

// passwordFromFile returns the option that logs in with the password in a file, which it reads
// again for each connection. While the file is unusable, for example because it is being replaced,
// the last password stays in use.
func passwordFromFile(user, path string, reporter *Reporter) (natsgo.Option, error) {
	first, err := ReadPassword(path)
	if err != nil {
		return nil, err
	}
	var last atomic.Value
	last.Store(first)
	return natsgo.UserInfoHandler(func() (string, string) {
		if password, err := ReadPassword(path); err != nil {
			reporter.WarnOnce(fmt.Sprintf("%v; using the previous password", err))
		} else {
			last.Store(password)
		}
		return user, last.Load().(string)
	}), nil
}
