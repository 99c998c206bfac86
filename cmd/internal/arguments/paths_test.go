package arguments

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestMayBeSecret(t *testing.T) {
	t.Chdir(t.TempDir())
	const hash = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08"
	if err := os.WriteFile("file-"+hash, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	t.Setenv("PATH", bin)
	if err := os.WriteFile(filepath.Join(bin, "update-the-dns-records-hook"), nil, 0o700); err != nil {
		t.Fatal(err)
	}
	for value, want := range map[string]bool{
		"": false, "-": false, "join-token": false, "production-admin-context.yaml": false,
		"missing/control/join-token": false, "/missing/Application Data/join-token": false,
		"./" + hash: false, "file-" + hash: false, "update-the-dns-records-hook": false,

		"key: a\nother: b.yaml": true, "-----BEGIN KEY----- a": true, "{key: a}": true, hash: true,
		"psj1.0123456789abcdef." + hash: true, "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2lnbmF0dXJlLXRleHQ": true,
		"/Kq3/zXw9+Lm0PfT7uVb2YhN5cRj8DsAe1GiO4xWkZ6E=": true, "https://user:password@example.com/a.yaml": true,
		strings.Repeat("a", 300) + ".yaml": true,
	} {
		if got := mayBeSecret(value); got != want {
			t.Errorf("mayBeSecret(%q) = %t, want %t", value, got, want)
		}
	}
	secret := make([]byte, 32)
	for range 200 {
		rand.Read(secret)
		for _, value := range []string{
			hex.EncodeToString(secret), base64.StdEncoding.EncodeToString(secret), base64.RawURLEncoding.EncodeToString(secret),
		} {
			if !mayBeSecret(value) {
				t.Errorf("mayBeSecret(%q) = false, want true", value)
			}
		}
	}
}

func TestGuardRunsACommandThatIgnoresTheInput(t *testing.T) {
	var got string
	root := &cobra.Command{Use: "program", RunE: func(*cobra.Command, []string) error { return nil }}
	root.Flags().StringVar(&got, "token-file", "", "")
	Paths{"--token-file": Input}.Guard(root)
	root.SetArgs([]string{"--token-file", "two\nlines"})
	if err := root.Execute(); err != nil {
		t.Errorf("got %v, want no error", err)
	}
	if want := placeholder("--token-file"); got != want {
		t.Errorf("the command got %q, want %q", got, want)
	}
}
