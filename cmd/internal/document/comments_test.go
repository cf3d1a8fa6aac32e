package document

import "testing"

func TestYAMLDistinguishesSlashCommentsFromGlobs(t *testing.T) {
	for text, valid := range map[string]bool{
		"cmd: [sh, -c, rm -rf /tmp/* /var/x]": true,
		"cmd: [cp src/* lib/*/ out]":          true,
		"a: [1 /* one, or two */]":            false,
		"a: [1/* one */]":                     false,
		"a: [/* one */ 1]":                    false,
		"a: [1 // one\n  ]":                   false,
	} {
		if _, err := ParseYAML([]byte(text)); (err == nil) != valid {
			t.Errorf("ParseYAML(%q) accepted invalid input or rejected valid input: %v", text, err)
		}
	}
}
