package reload

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// TestValue checks that the files are read at most once in a period. If that fails, the last
// valid content stays in use, and the log says why.
func TestValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		held, broken, reads := 1, error(nil), 0
		v := New("numbers", held, func() (int, error) { reads++; return held, broken }, slog.New(slog.NewTextHandler(&out, nil)))
		want := func(value, after int) {
			t.Helper()
			if got := v.Get(); got != value || reads != after {
				t.Fatalf("%d after %d reads, want %d after %d", got, reads, value, after)
			}
		}
		held = 2
		want(1, 0)
		time.Sleep(Period)
		want(2, 1)
		want(2, 1)
		held, broken = 3, errors.New("cut short")
		time.Sleep(Period)
		want(2, 2)
		if !strings.Contains(out.String(), "cannot use the new numbers") || !strings.Contains(out.String(), "cut short") {
			t.Errorf("the log says %q", &out)
		}
		broken = nil
		if got := v.Read(); got != 3 {
			t.Errorf("Read returns %d, want 3", got)
		}
	})
}

// saved returns text in the forms in which different editors save it.
func saved(text string) map[string]string {
	return map[string]string{
		"clean":            text,
		"byte order mark":  "\ufeff" + text,
		"lines of Windows": strings.ReplaceAll(text, "\n", "\r\n"),
	}
}

func write(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestCredentialEncodings checks that credentials and seeds are read in any form in which an editor
// saves them.
func TestCredentialEncodings(t *testing.T) {
	user, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	seed, err := user.Seed()
	if err != nil {
		t.Fatal(err)
	}
	creds := "-----BEGIN NATS USER JWT-----\na.b.c\n------END NATS USER JWT------\n\n" +
		"-----BEGIN USER NKEY SEED-----\n" + string(seed) + "\n------END USER NKEY SEED------\n"
	signs := func(how string, option natsgo.Option) {
		t.Helper()
		var o natsgo.Options
		if err := option(&o); err != nil {
			t.Errorf("%s: %v", how, err)
			return
		}
		signature, err := o.SignatureCB([]byte("nonce"))
		if err == nil {
			err = user.Verify([]byte("nonce"), signature)
		}
		if err != nil {
			t.Errorf("%s: %v", how, err)
		}
		if o.UserJWT == nil {
			return
		}
		if token, err := o.UserJWT(); err != nil || token != "a.b.c" {
			t.Errorf("%s: the JWT is %q, %v", how, token, err)
		}
	}
	for how, data := range saved(creds) {
		path := write(t, data)
		if err := CheckCreds(path); err != nil {
			t.Errorf("%s: %v", how, err)
		}
		signs(how, Creds(path))
	}
	for how, data := range saved(string(seed) + "\n") {
		option, err := NKey(write(t, data))
		if err != nil {
			t.Errorf("%s: %v", how, err)
			continue
		}
		signs(how, option)
	}
}
