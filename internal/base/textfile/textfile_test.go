package textfile

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

func inUTF16(text string, high, low int) []byte {
	var out []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		pair := [2]byte{}
		pair[high], pair[low] = byte(unit>>8), byte(unit)
		out = append(out, pair[:]...)
	}
	return out
}

// saved returns text in the forms in which different editors save it.
func saved(text string) map[string][]byte {
	return map[string][]byte{
		"clean":                  []byte(text),
		"byte order mark":        []byte("\ufeff" + text),
		"UTF-16, little endian":  inUTF16("\ufeff"+text, 1, 0),
		"UTF-16, big endian":     inUTF16("\ufeff"+text, 0, 1),
		"lines of Windows":       []byte(strings.ReplaceAll(text, "\n", "\r\n")),
		"lines of an old Mac":    []byte(strings.ReplaceAll(text, "\n", "\r")),
		"blanks at line ends":    []byte(strings.ReplaceAll(text, "\n", " \t\n")),
		"empty lines around":     []byte("\n\n" + text + "\n\n"),
		"everything of Notepad":  inUTF16("\ufeff"+strings.ReplaceAll(text, "\n", "\r\n")+"\r\n", 1, 0),
		"no line end at the end": []byte(strings.TrimRight(text, "\n")),
	}
}

func write(t *testing.T, data []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestFileEncodings checks that a file is read the same in any form in which an editor saves
// it.
func TestFileEncodings(t *testing.T) {
	for how, data := range saved("first line: ä€😀\nsecond\n") {
		text, err := Read(write(t, data))
		if err != nil || strings.Join(strings.Fields(string(text)), " ") != "first line: ä€😀 second" || strings.Count(strings.Trim(string(text), "\n"), "\n") != 1 {
			t.Errorf("%s: %q, %v", how, text, err)
		}
	}
}

// TestAmbiguousEncoding checks that text in an ambiguous encoding is rejected.
func TestAmbiguousEncoding(t *testing.T) {
	for how, data := range map[string][]byte{
		"a code page":           []byte("M\xfcller"),
		"UTF-16 without a mark": inUTF16("text", 1, 0),
		"half of a character":   append(inUTF16("\ufefftext", 1, 0), 'x'),
		"UTF-32":                []byte("\xff\xfe\x00\x00t\x00\x00\x00"),
		"no text":               {0x30, 0x82, 0x01, 0xff, 0x00},
	} {
		path := write(t, data)
		if text, err := Read(path); !errors.Is(err, ErrEncoding) || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: read as %q, %v", how, text, err)
		}
	}
}

// TestOversizedFile checks that a very long file is not read completely.
func TestOversizedFile(t *testing.T) {
	if _, err := Read(write(t, bytes.Repeat([]byte("x"), maxSize+1))); err == nil || !strings.Contains(err.Error(), "is it the right file?") {
		t.Errorf("error is %v", err)
	}
}

// newCert returns a certificate and its key, both in DER.
func newCert(t *testing.T) (cert, private []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	if cert, err = x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key); err != nil {
		t.Fatal(err)
	}
	if private, err = x509.MarshalPKCS8PrivateKey(key); err != nil {
		t.Fatal(err)
	}
	return cert, private
}

// TestCertificateEncodings checks that PEM files are read in any form in which an editor saves
// them, with comments in any encoding.
func TestCertificateEncodings(t *testing.T) {
	der, private := newCert(t)
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	certs, keys := saved(encode("CERTIFICATE", der)), saved(encode("PRIVATE KEY", private))
	certs["remark"], keys["remark"] = append([]byte("# M\xfcller\n"), certs["clean"]...), keys["clean"]
	for how := range certs {
		cert := write(t, certs[how])
		if _, err := KeyPair(cert, write(t, keys[how])); err != nil {
			t.Errorf("%s: %v", how, err)
		}
		if _, err := CertPool(cert); err != nil {
			t.Errorf("%s: as a CA: %v", how, err)
		}
	}
	if _, err := CertPool(write(t, der)); err == nil || !strings.Contains(err.Error(), "contains no certificate in PEM format") {
		t.Errorf("a certificate that is not PEM: %v", err)
	}
}

// TestEncryptedKey checks that a key with a passphrase is rejected with this reason, in both
// formats.
func TestEncryptedKey(t *testing.T) {
	der, _ := newCert(t)
	cert := write(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	for _, text := range []string{
		"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
		"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n",
	} {
		key := write(t, []byte(text))
		if _, err := KeyPair(cert, key); err == nil || !strings.Contains(err.Error(), "the key in "+key+" is protected by a passphrase") {
			t.Errorf("%s: %v", text, err)
		}
	}
}
