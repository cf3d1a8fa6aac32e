package report

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"
)

func failWith(text string) error {
	var output Output
	io.WriteString(output.Tee(nil), text)
	return fmt.Errorf("the check failed: %w", output.Explain(errors.New("exit status 1")))
}

func TestMask(t *testing.T) {
	for _, c := range []struct{ name, value, text, want string }{
		{"value", "hunter22", "login hunter22 failed", "login *** failed"},
		{"short value", "0", "WORKERS=0", "WORKERS=0"},
		{"any URL", "", "dial redis://:a/b@c@db:6379 and http://db:80/x", "dial redis://:***@db:6379 and http://db:80/x"},
		{"password of a URL", "postgres://shop:hunter22@db/shop", "bad password hunter22", "bad password ***"},
		{"folded", "one  two\n\tthree", "got one two three!", "got ***!"},
		{"line", "a\nkey hunter2\nb", "line 2: key hunter2", "line 2: ***"},
		{"string in JSON", `{"password": "hunter22"}`, "bad password hunter22", "bad password ***"},
		{"escaped for a shell", "it's-secret", `A='it'\''s-secret'`, "A='***'"},
		{"escaped for JSON", "a&b<hunter", `"a\u0026b\u003chunter"`, `"***"`},
		{"truncated", "0123456789abcdefghijklmnop", "near 0123456789abcdefg...", "near ***..."},
		{"escaped at the end", "hunter-2&", `"hunter-2\u0026"`, `"***"`},
		{"escaped in the value", `["a\u0026b\u003chunter"]`, "bad a&b<hunter", "bad ***"},
		{"escaped lines", "one\ntwo\nthree", `got "one\ntwo\nthree"`, `got "***"`},
		{"token of a value", "host=db password=Tr0ub4dor3xyz", "bad Tr0ub4dor3xyz.", "bad ***."},
		{"token of a file", "host db\nauth_pass S3cr3tPassw0rd;\n", "invalid value (S3cr3tPassw0rd)", "invalid value (***)"},
		{"token with symbols", "user app\npassword p@ss:w/rd!\n", "PW=p@ss:w/rd!, line 2", "PW=***, line 2"},
		{"token of letters", "user app\npassword xKqPzLmWa\n", "bad xKqPzLmWa", "bad ***"},
		{"word in a list", `["sunshine","moonlight"]`, "bad moonlight", "bad ***"},
		{"assigned word", "password=correcthorse host=db", "bad correcthorse", "bad ***"},
		{"word in YAML", "- name: a\n  password: correct-horse\n", "bad correct-horse", "bad ***"},
		{"token of no value", "password=Tr0ub4dor3xyz", "request 8f3a9c21d0", "request 8f3a9c21d0"},
		{"names of files", "include site1.conf mime.types;", "site1.conf:3: no mime.types", "site1.conf:3: no mime.types"},
		{"names of keys", `{"maxConns": 1, "db.pool_size": 2, "LOG_LEVEL": 3}`, "maxConns, db.pool_size or LOG_LEVEL", "maxConns, db.pool_size or LOG_LEVEL"},
		{"word of a file", "location / {\n retrun 200;\n}", `unknown directive "retrun" in location`, `unknown directive "retrun" in location`},
	} {
		values := slices.Values([][]byte{[]byte(c.value)})
		if got := Mask(errors.New(c.text), values).Error(); got != c.want {
			t.Errorf("%s: the error is %q, want %q", c.name, got, c.want)
		}
		if got, want := Mask(failWith(c.text), values).Error(), "the check failed: exit status 1: "+c.want; got != want {
			t.Errorf("%s: the output is %q, want %q", c.name, got, want)
		}
	}
}

// TestMaskAtTheCuts: no byte of a secret remains, wherever the excerpt divides it.
func TestMaskAtTheCuts(t *testing.T) {
	values := slices.Values([][]byte{[]byte("QQQQ QQQQQ")})
	for _, secret := range []string{"QQQQ\n\nQQQQQ", "db://user:QQQ@host"} {
		for _, gap := range []int{300, 3 * keptEnd} {
			for pad := excerptEnd - len(secret); pad <= excerptEnd; pad++ {
				dots := strings.Repeat(".", pad)
				got := Mask(failWith(dots+secret+strings.Repeat(" .", gap)+secret+dots), values).Error()
				if strings.Contains(got, "Q") || !strings.Contains(got, " … ") {
					t.Fatalf("%q after %d bytes: the reason is %q", secret, pad, got)
				}
			}
		}
	}
}

// TestMaskDoesNotCopyEachValue: sync masks all of its values after every failed check.
func TestMaskDoesNotCopyEachValue(t *testing.T) {
	file := bytes.Repeat([]byte(`"name": "some text", port=8080`+"\n"), 4096)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	Mask(failWith("bad file found here"), slices.Values(slices.Repeat([][]byte{file}, 64)))
	runtime.ReadMemStats(&after)
	if used, total := after.TotalAlloc-before.TotalAlloc, uint64(64*len(file)); used > total/2 {
		t.Errorf("masking allocated %d bytes for values of %d", used, total)
	}
}
