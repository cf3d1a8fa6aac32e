// Package redact keeps secrets out of errors and log lines. Pass input through it before you quote
// it, unless that input cannot be a secret even by mistake. It works on text, because the input in
// an error is usually malformed.
package redact

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
)

var scheme = regexp.MustCompile(`^[a-zA-Z]+://`)

// URL returns a URL or an address without its credentials and its query. Unlike
// [net/url.URL.Redacted], it also removes the user name, which can be a token.
func URL(text string) string {
	start := scheme.FindString(text)
	rest := text[len(start):]
	rest, _, _ = strings.Cut(rest[strings.LastIndexByte(rest, '@')+1:], "?")
	return start + rest
}

var name = regexp.MustCompile(`^[a-z][a-z_-]{0,29}$|^[A-Z][A-Z_-]{0,29}$|^[A-Z]?[a-z]{1,9}([A-Z][a-z]{1,9}){0,2}$`)

// IsName reports whether unexpected text looks like the name of a flag or a setting, and so can be
// quoted. Other text may be a misplaced password or token.
func IsName(text string) bool { return name.MatchString(text) }

var key = regexp.MustCompile(`-----BEGIN |^\s*S[OACU][A-Z2-7]{56}\s*$`)

// IsKey reports whether text is the content of a PEM or NATS credentials file, or an NKey seed.
func IsKey(text string) bool { return key.MatchString(text) }

// FileError returns the error of reading a file that holds a password or token. It omits a relative
// path that does not exist, which may be the secret itself.
func FileError(err error) error {
	if bad, ok := errors.AsType[*fs.PathError](err); ok && errors.Is(err, fs.ErrNotExist) && !filepath.IsAbs(bad.Path) {
		return fmt.Errorf("%w; pass the path of a file that contains the secret", bad.Err)
	}
	return err
}
