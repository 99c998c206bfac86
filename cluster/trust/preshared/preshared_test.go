package preshared

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"math/big"
	"net"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

func randomSecret() []byte {
	secret := make([]byte, 32)
	rand.Read(secret)
	return secret
}

func TestParseToleratesFileFormatting(t *testing.T) {
	secret := randomSecret()
	want, err := Parse(Join, hex.EncodeToString(secret))
	if err != nil {
		t.Fatal(err)
	}
	utf16LE := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(hex.EncodeToString(secret) + "\r\n")) {
		utf16LE = append(utf16LE, byte(unit), byte(unit>>8))
	}
	wrapped := base64.StdEncoding.EncodeToString(secret)
	for name, text := range map[string]string{
		"a trailing newline":        hex.EncodeToString(secret) + "\n",
		"a byte order mark, CRLF":   "\ufeff" + hex.EncodeToString(secret) + "\r\n",
		"UTF-16 of PowerShell":      string(utf16LE),
		"capitals":                  strings.ToUpper(hex.EncodeToString(secret)),
		"quotes of an env file":     `"` + hex.EncodeToString(secret) + `"`,
		"base64":                    base64.StdEncoding.EncodeToString(secret) + "\n",
		"base64 in several lines":   wrapped[:20] + "\r\n" + wrapped[20:] + "\r\n",
		"base64url without padding": base64.RawURLEncoding.EncodeToString(secret),
	} {
		got, err := Parse(Join, text)
		if err != nil || got != want {
			t.Errorf("%s: got %v, %v", name, got.ID, err)
		}
	}
}

func TestParseRejectsGuessableTokens(t *testing.T) {
	for name, tt := range map[string]struct{ text, want string }{
		"empty":             {"", "32 random bytes"},
		"a word":            {"my-own-secret-token", "openssl rand -hex 32"},
		"31 bytes":          {hex.EncodeToString(randomSecret()[:31]), "31 bytes"},
		"16 bytes, base64":  {base64.StdEncoding.EncodeToString(randomSecret()[:16]), "16 bytes"},
		"zeros":             {strings.Repeat("0", 64), "too few distinct"},
		"a repeated word":   {strings.Repeat("password", 8), "too few distinct"},
		"a long passphrase": {"correct horse battery staple, and a few more words!", "openssl rand -hex 32"},
	} {
		if _, err := Parse(Control, tt.text); err == nil || !strings.Contains(err.Error(), tt.want) ||
			!strings.Contains(err.Error(), advice) {
			t.Errorf("%s: got %v, want %q and advice", name, err, tt.want)
		}
	}
}

func TestParseAcceptsClusterToken(t *testing.T) {
	token, err := Parse(Control, hex.EncodeToString(randomSecret()))
	if err != nil {
		t.Fatal(err)
	}
	line := token.Pinned(make([]byte, 32))
	if got, err := ParseAny(Control, line+"\r\n"); err != nil || got.Pinned(make([]byte, 32)) != line || !got.Issued {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, wrong := range []string{line[:60], strings.Replace(line, "psc1", "psj1", 1), token.ID + "."} {
		if _, err := ParseAny(Control, wrong); err == nil {
			t.Errorf("%q is accepted", wrong)
		}
	}
}

func TestKindsHaveDifferentSecrets(t *testing.T) {
	text := hex.EncodeToString(randomSecret())
	nodes, _ := Parse(Join, text)
	controls, _ := Parse(Control, text)
	if nodes.Secret == controls.Secret || nodes.ID == controls.ID || !nodes.SameSource(controls) {
		t.Error("one source must give two tokens, and be recognized")
	}
}

// connect returns the two ends of a TLS connection.
func connect(t *testing.T) (client, server tls.ConnectionState) {
	t.Helper()
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	a, b := net.Pipe()
	serving := tls.Server(b, &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
	})
	done := make(chan error, 1)
	go func() { done <- serving.Handshake() }()
	dialing := tls.Client(a, &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true})
	if err := errors.Join(dialing.Handshake(), <-done); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close(); b.Close() })
	return dialing.ConnectionState(), serving.ConnectionState()
}

func TestProofsAreBoundToTheConnection(t *testing.T) {
	token, err := Parse(Join, hex.EncodeToString(randomSecret()))
	if err != nil {
		t.Fatal(err)
	}
	client, server := connect(t)
	own, _ := mac(token.Hash(), client, clientSide)
	proof, err := Prove(token.Hash(), server, own)
	if want, _ := mac(token.Hash(), client, serverSide); err != nil || string(proof) != string(want) {
		t.Fatalf("got %x, %v", proof, err)
	}
	_, elsewhere := connect(t)
	if _, err := Prove(token.Hash(), elsewhere, own); !errors.Is(err, ErrNotProved) {
		t.Errorf("over another connection: got %v", err)
	}
	if _, err := Prove(token.Hash(), server, proof); !errors.Is(err, ErrNotProved) {
		t.Errorf("the server's own proof: got %v", err)
	}
	if _, err := Prove([32]byte{1}, server, own); !errors.Is(err, ErrNotProved) {
		t.Errorf("of another token: got %v", err)
	}
}
