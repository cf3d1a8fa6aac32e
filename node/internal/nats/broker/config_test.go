package broker

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
)

func configFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "clients.conf")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// TestConfigVariablesAndIncludes: variables and included files work as in nats-server.
func TestConfigVariablesAndIncludes(t *testing.T) {
	t.Parallel()
	file := configFile(t, "SECRET: \"of-a-variable\"\nauthorization {\n include \"users.conf\"\n default_permissions: {subscribe: $SECRET}\n}")
	users := `APP_PASSWORD: "of an included file", users = [ {user: app, password: $APP_PASSWORD} ]`
	if err := os.WriteFile(filepath.Join(filepath.Dir(file), "users.conf"), []byte(users), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := ReadConfig(file, nats.Subjects{})
	if err != nil {
		t.Fatal(err)
	}
	if u := natsOptions(c).Users; len(u) != 1 || u[0].Username != "app" || u[0].Password != "of an included file" || u[0].Permissions.Subscribe.Allow[0] != "of-a-variable" {
		t.Fatalf("users = %+v, want app with the included password and the variable's permission", u)
	}
}

// TestConfigEncodings: a file means the same with a byte order mark, in UTF-16, and with Windows
// line endings. A user name or password that no client could send is rejected.
func TestConfigEncodings(t *testing.T) {
	t.Parallel()
	const text = "# Who may connect\nauthorization { users = [\n {user: app, password: \"s€cret\"}\n ] }\n"
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	var wide []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + windows)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	for how, saved := range map[string]string{
		"byte order mark": "\ufeff" + text, "UTF-16": string(wide), "Windows": windows, "a remark in a code page": "# M\xfcller\n" + text,
	} {
		c, err := ReadConfig(configFile(t, saved), nats.Subjects{})
		if err != nil {
			t.Errorf("%s: %v", how, err)
		} else if u := natsOptions(c).Users; len(u) != 1 || u[0].Username != "app" || u[0].Password != "s€cret" {
			t.Errorf("%s: users = %+v, want app with its password intact", how, u)
		}
	}
	for how, c := range map[string]struct{ saved, says string }{
		"a password in a code page": {strings.Replace(text, "€", "\x80", 1), "save the file as UTF-8"},
		"UTF-16 without a mark":     {string(wide[2:]), "save it as UTF-8"},
		"a mark before an include":  {"\ufeffauthorization {\n include \"users.conf\"\n}", "save it as UTF-8 without a byte order mark"},
	} {
		_, err := ReadConfig(configFile(t, c.saved), nats.Subjects{})
		if !errors.Is(err, errs.ErrConfig) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v; want %q", how, err, c.says)
		}
	}
}

// TestPEMAdvice: the advice follows from what is wrong with a certificate or key, and never from a
// file's name.
func TestPEMAdvice(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if _, err := certs.OpenAuthority(dir); err != nil {
		t.Fatal(err)
	}
	cert, key, empty := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "ca.key"), configFile(t, "")
	locked := configFile(t, "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n")
	const encoding = "certificates and keys saved as UTF-8 without a byte order mark"
	for _, c := range []struct{ cert, key, ca, advice string }{
		{empty, key, cert, encoding},
		{cert, empty, cert, encoding},
		{cert, key, empty, encoding},
		{cert, locked, cert, "the key without a passphrase"},
		{cert, filepath.Join(dir, "PEM data: tls: failed to parse private key"), cert, ""},
	} {
		_, err := ReadConfig(configFile(t, fmt.Sprintf("tls {cert_file: %q, key_file: %q, ca_file: %q}", c.cert, c.key, c.ca)), nats.Subjects{})
		if _, advice, _ := strings.Cut(fmt.Sprint(err), "; the NATS server needs "); err == nil || advice != c.advice {
			t.Errorf("error = %v, want the advice %q", err, c.advice)
		}
	}
}
