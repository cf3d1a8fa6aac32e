package broker

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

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
		t.Fatalf("the users are %+v", u)
	}
}

// TestConfigEncodings: a file means the same with a byte order mark, in UTF-16, and with Windows line endings.
// A user name or password that no client could send is rejected.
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
			t.Errorf("%s: the users are %+v", how, u)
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
