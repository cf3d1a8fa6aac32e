package rights

import (
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"
)

func TestHashChecksTheSamePasswords(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 72) // all that bcrypt reads
	hashed, err := bcrypt.GenerateFromPassword([]byte("p"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	for inFile, password := range map[string]string{"": "", "pässword": "pässword", long + "y": long + "y", string(hashed): "p"} {
		hash := NewPassword(inFile).Hash()
		if err := hash.Password().Check(t.Context(), password); err != nil {
			t.Errorf("the hash of %q rejects it: %v", inFile, err)
		}
		if hash.Password().Check(t.Context(), long+"z") == nil {
			t.Errorf("the hash of %q accepts another password", inFile)
		}
		if same, known := NewPassword(inFile).Compare(hash); !same || !known {
			t.Errorf("%q compared with its hash: same %v, known %v", inFile, same, known)
		}
		if same, known := NewPassword(long + "z").Compare(hash); same || known == Hashed(inFile) {
			t.Errorf("another password compared with the hash of %q: same %v, known %v", inFile, same, known)
		}
	}
}
