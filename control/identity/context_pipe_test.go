package identity

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestLoadContextDoesNotEchoSecrets(t *testing.T) {
	a := open(t, t.TempDir())
	_, saved := savedContext(t, a)
	file, err := saved.Encode()
	if err != nil {
		t.Fatal(err)
	}
	token, _, err := a.NewToken(TokenJoin)
	if err != nil {
		t.Fatal(err)
	}
	for name, secret := range map[string]string{
		"context":             string(file),
		"context on one line": strings.ReplaceAll(string(file), "\n", " "),
		"context in base64":   base64.StdEncoding.EncodeToString(file),
		"PEM key":             saved.Key,
		"PEM key on one line": strings.ReplaceAll(saved.Key, "\n", `\n`),
		"token":               token,
		"hex key":             strings.Repeat("0f", 32),
		"base64 key":          "q83vEjRWeJq83vEj/RWeJq83vEjRWeJq83vEjRWeJ+A=",
		"base64 key at root":  "/83vEjRWeJq83vEj/RWeJq83vEjRWeJq83vEjRWeJ+A=",
		"two base64 keys":     "q83vEjRWeJq83vEjRWeJq83vEjRWeJq83vEjRWeJ+A=\nr83vEjRWeJq83vEjRWeJq83vEjRWeJq83vEjRWeJ+A=",
	} {
		_, err := LoadContext(secret)
		if got := fmt.Sprint(err); !strings.Contains(got, hiddenPath) || strings.Contains(got, secret[len(secret)-20:]) {
			t.Errorf("%s: got %q, want %q instead of the value", name, got, hiddenPath)
		}
	}
}

func TestDisplayPathKeepsPaths(t *testing.T) {
	for _, path := range []string{
		"ci.yaml", "missing/seal.key", "/no/such/directory/with/a/long/name/admin.yaml", "my context.yaml",
		filepath.Join(t.TempDir(), "missing", "context-without-an-extension"),
	} {
		if got := DisplayPath(path); got != path {
			t.Errorf("DisplayPath(%q) = %q, want it unchanged", path, got)
		}
	}
}

func TestLoadContextFromPipe(t *testing.T) {
	_, want := savedContext(t, open(t, t.TempDir()))
	file, err := want.Encode()
	if err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := w.Write(file); err != nil { // fits the pipe's buffer
		t.Fatal(err)
	}
	w.Close()
	got, err := LoadContext(fmt.Sprintf("/dev/fd/%d", r.Fd()))
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}
