package e2e

import (
	"bytes"
	"cmp"
	"encoding/pem"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestPrivateKeysAreEncryptedOnControl searches the control node's files, output and log for a served
// certificate's private key, as PEM and DER, after several applies and a restart.
func TestPrivateKeysAreEncryptedOnControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	pair := certificate(t)
	c.write("cert.pem", string(pair.ChainPEM))
	c.write("key.pem", string(pair.KeyPEM))
	tls := "ssl: {enabled: true, cert_file: cert.pem, key_file: key.pem}\n"
	port := newBackend(t, "b").port
	c.mustApply(route("/", port) + tls)
	c.mustApply(route("/next", port) + tls)
	c.mustApply(route("/next", port))
	c.mustApply(route("/", port) + tls)
	c.control.stop(t)
	c.restartControl()
	c.connected("n1")
	c.converged()

	block, _ := pem.Decode(pair.KeyPEM)
	secrets := map[string][]byte{"DER": block.Bytes}
	for i, line := range strings.Split(strings.TrimSpace(string(pair.KeyPEM)), "\n") {
		if !strings.HasPrefix(line, "-----") {
			secrets[fmt.Sprint("PEM, line ", i)] = []byte(line)
		}
	}
	search := func(where string, data []byte) {
		for form, secret := range secrets {
			if bytes.Contains(data, secret) {
				t.Errorf("%s contains the private key (%s)", where, form)
			}
		}
	}
	files := 0
	err := filepath.WalkDir(c.control.dataDir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if os.IsNotExist(err) {
			return nil // a temporary file
		}
		files++
		search(path, data)
		return err
	})
	if err != nil || files < 8 {
		t.Fatalf("%d files, %v", files, err)
	}
	search("control's log", []byte(c.control.stderr.String()))
	search("n1's log", []byte(c.node("n1").stderr.String()))
	for _, args := range [][]string{
		{"get", "config"}, {"get", "config", "-o", "json"}, {"get", "routes", "-o", "json"}, {"status", "-o", "json"},
	} {
		r := c.ctl(args...)
		search(strings.Join(args, " "), []byte(r.stdout+r.stderr))
	}
	// The error for an invalid certificate must not quote the key.
	c.write("cert.pem", "nonsense")
	r := c.apply(route("/", port) + tls)
	search("a refused apply", []byte(r.expect(t, 1).stdout+r.stderr))

	c.control.stop(t)
	if err := os.Remove(filepath.Join(c.control.dataDir, "identity", "seal.key")); err != nil {
		t.Fatal(err)
	}
	c.start(c.control)
	if code := c.control.wait(t); code != 2 {
		t.Errorf("without seal.key control ended with %d", code)
	}
	c.control.logs(t, "seal.key is missing; restore it from a backup")
}

// TestSecretFilesAreReadableByTheOwnerOnly checks the permissions of key and token files and their
// directories.
func TestSecretFilesAreReadableByTheOwnerOnly(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	pair := certificate(t)
	c.write("cert.pem", string(pair.ChainPEM))
	c.write("key.pem", string(pair.KeyPEM))
	c.mustApply(route("/", newBackend(t, "b").port) + "ssl: {enabled: true, cert_file: cert.pem, key_file: key.pem}\n")
	for _, file := range []string{c.joinToken(), c.controlToken(), c.admin(), filepath.Join(c.node("n1").dataDir, "identity.json")} {
		if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v %v, want mode 0600", file, info, err)
		}
	}
	for _, file := range []string{c.joinToken(), c.controlToken()} {
		if text, err := os.ReadFile(file); err != nil || strings.Count(string(text), "\n") != 1 || !strings.HasSuffix(string(text), "\n") {
			t.Errorf("%s is not one line: %v", file, err)
		}
	}
	for _, dir := range []string{c.control.dataDir, c.node("n1").dataDir} {
		if info, err := os.Stat(dir); err != nil || info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s: %v %v, want a directory that only the owner can read", dir, info, err)
		}
		// That includes every file with a private key, such as the store and the bundles.
		err := filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			info, errInfo := entry.Info()
			data, errRead := os.ReadFile(path)
			if err := cmp.Or(errInfo, errRead); os.IsNotExist(err) {
				return nil // a temporary file
			} else if err != nil {
				return err
			}
			if strings.Contains(string(data), "PRIVATE KEY") && info.Mode().Perm()&0o077 != 0 {
				t.Errorf("%s contains a private key and has mode %v", path, info.Mode())
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
	if err := os.Chmod(c.admin(), 0o644); err != nil {
		t.Fatal(err)
	}
	c.ctl("status").expect(t, 0, "warning:", "chmod 600")
}
