package rights

import (
	"crypto/sha256"
	"sync"
	"testing"

	"golang.org/x/crypto/bcrypt"
)

// TestConcurrentLoginsRunBcryptOnce relies on every successful bcrypt comparison storing a new cache entry.
func TestConcurrentLoginsRunBcryptOnce(t *testing.T) {
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), 8)
	if err != nil {
		t.Fatal(err)
	}
	l := &login{password: string(hash)}
	entries := make([]*[sha256.Size]byte, 40)
	start := make(chan struct{})
	var wg sync.WaitGroup
	for i := range entries {
		wg.Go(func() {
			<-start
			if !l.Accepts("secret") {
				t.Error("the correct password is rejected")
			}
			entries[i] = l.right.Load()
		})
	}
	close(start)
	wg.Wait()
	for _, entry := range entries {
		if entry != entries[0] {
			t.Fatal("bcrypt ran more than once")
		}
	}
	if l.Accepts("wrong") {
		t.Error("a wrong password is accepted")
	}
}
