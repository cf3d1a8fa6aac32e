package report

import (
	"errors"
	"fmt"
	"io"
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
