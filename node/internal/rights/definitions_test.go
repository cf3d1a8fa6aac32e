package rights

import (
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"
)

func TestStoredAsAgreesWithBcrypt(t *testing.T) {
	t.Parallel()
	for _, password := range []string{"", "p", "pässword", strings.Repeat("x", 71), strings.Repeat("y", 72)} {
		hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost+1)
		if err != nil {
			t.Fatal(err)
		}
		for _, inFile := range []string{password, string(hash), "$2y" + string(hash[3:])} {
			salt, stored := NewPassword(inFile).Stored()
			if got := StoredAs(salt, password); got != stored {
				t.Errorf("StoredAs(%q, %q) = %q, want %q", salt, password, got, stored)
			}
			if StoredAs(salt, "other") == stored {
				t.Errorf("another password matches %q", inFile)
			}
		}
	}
}
