package keyfile

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// encodeWithNotices encodes the entries twice, as a running sync does.
func encodeWithNotices(t *testing.T, c Codec, entries ...Entry) (text string, notices []string) {
	t.Helper()
	c.Notice = Once(func(format string, args ...any) { notices = append(notices, fmt.Sprintf(format, args...)) })
	for range 2 {
		data, err := c.Encode(entries)
		if err != nil {
			t.Fatal(err)
		}
		text = string(data)
	}
	return text, notices
}

func TestEnvNamesAKeyOnceIfReadersDisagree(t *testing.T) {
	for value, portable := range map[string]bool{
		"it's": true, `say "$5" # \n`: true, "a\nb": true, "it's 5$": true, `it's C:\dir, $ 5`: true, "${open": true,
		`it's "x"`: false, "it's $5": false, `it's \n`: false, "a\r\nb": false, "${HOME}": false, `\\server`: false,
	} {
		e := Entry{Key: "password", Stored: "db.password", Value: []byte(value)}
		text, notices := encodeWithNotices(t, Codec{Format: Env}, e)
		checkDecoded(t, Codec{Format: Env}, text, "password="+value)
		if portable && (len(notices) > 0 || !strings.Contains(text, value)) || !portable && (len(notices) != 1 || !strings.Contains(notices[0], "db.password")) {
			t.Errorf("%q was written as %q, with the notices %q; portable: %v", value, text, notices, portable)
		}
		if quiet, notices := encodeWithNotices(t, Codec{Format: Env, ShellQuoting: true}, e); quiet != text || len(notices) > 0 {
			t.Errorf("with ShellQuoting, %q was written as %q, with the notices %q", value, quiet, notices)
		}
	}
}

func TestOnlyTheKeyPATHSetsPATH(t *testing.T) {
	text, notices := encodeWithNotices(t, Codec{Format: Env}, Entry{Key: "PATH", Value: []byte("/bin")}, Entry{Key: "path", Stored: "app.path", Value: []byte("/api")})
	if text != "PATH=/bin\n# key: path\nPATH_=/api\n" || len(notices) != 1 || !strings.Contains(notices[0], "app.path") {
		t.Errorf("got %q, with the notices %q", text, notices)
	}
	checkDecoded(t, Codec{Format: Env}, text, "PATH=/bin|path=/api")
	checkDecoded(t, Codec{Format: Env}, "# key: path\nPATH=/api\n", "path=/api") // from 0.20
}

func TestLaterLayerWinsAVariable(t *testing.T) {
	entries := []Entry{
		{Key: "SERVER_PORT", Value: []byte("2"), Layer: 1},
		{Key: "server-port", Value: []byte("0")},
		{Key: "server.port", Value: []byte("1")},
	}
	if text, _ := encodeWithNotices(t, Codec{Format: Env}, entries...); text != "SERVER_PORT=2\n" {
		t.Errorf("got %q, want only the later layer's value", text)
	}
	entries[2].Layer = 1
	if _, err := (Codec{Format: Env}).Encode(entries); !errors.As(err, new(*SameNameError)) {
		t.Errorf("two keys of the last layer gave %v, want a SameNameError", err)
	}
}
