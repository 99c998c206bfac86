package config

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
)

const storedDocument = `
ssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem}
server:
  reverse_proxy:
    - {path: /a, ssl: true, tls: {ca_file: ca.pem, cert_file: both.pem, key_file: both.pem}}
    - {path: /b, ssl: true, tls: {ca_file: ca.pem}}
    - {path: /c, ssl: true, tls: {ca_file: ./ssl/cert.pem}}
    - {path: /d}
`

func storedSample(t *testing.T) map[string][]byte {
	files := sslFiles(t)
	cert, key := newAuthority(t).pair(today.AddDate(1, 0, 0))
	files["both.pem"] = slices.Concat([]byte("words\n"), key, []byte("more words\n"), cert)
	ca, _ := newAuthority(t).pair(today.AddDate(1, 0, 0))
	files["ca.pem"] = append(ca, cert...)
	return files
}

// An operator can apply the config returned by the control node without having its private keys.
func TestStoredFilesYieldSameResources(t *testing.T) {
	files := storedSample(t)
	made := mustParse(t, storedDocument, files)
	stored := StoredFiles([]byte(storedDocument), made)
	if got := slices.Sorted(maps.Keys(stored)); !slices.Equal(got, []string{"./ssl/cert.pem", "./ssl/key.pem", "both.pem", "ca.pem"}) {
		t.Fatalf("stored are %v", got)
	}
	again := mustParse(t, storedDocument, stored)
	for name, pool := range made.Pools {
		if !proto.Equal(pool, again.Pools[name]) {
			t.Errorf("pool %s differs", name)
		}
	}
	if !proto.Equal(made.Certificates[model.CertificateName], again.Certificates[model.CertificateName]) ||
		len(diff.Resources(made, again)) > 0 {
		t.Errorf("the difference is %v", diff.Resources(made, again))
	}
}

func TestInvalidConfigHasNoStoredFiles(t *testing.T) {
	for _, document := range []string{
		"", "server: [", "server: {prot: 1}", "server: {}", "ssl: {enabled: false, cert_file: a, key_file: b}\nserver: {}",
	} {
		if stored := StoredFiles([]byte(document), &model.Resources{}); len(stored) > 0 {
			t.Errorf("%q: %v", document, stored)
		}
	}
	if stored := StoredFiles([]byte(storedDocument), nil); len(stored) > 0 {
		t.Errorf("of no resources: %v", stored)
	}
	if stored := StoredFiles([]byte(storedDocument), mustParse(t, "server: {reverse_proxy: [{}]}", nil)); len(stored) > 0 {
		t.Errorf("of other resources: %v", stored)
	}
}

func TestStoredFileIsUsedWithAWarning(t *testing.T) {
	files := sslFiles(t)
	warnings := []string{
		`4: ssl.cert_file: warning: "./ssl/cert.pem" was not found: the control node uses its stored copy`,
		`5: ssl.key_file: warning: "./ssl/key.pem" was not found: the control node uses its stored copy`,
	}
	r, problems := parse([]byte(sslDocument), func(name string) ([]byte, error) { return files[name], ErrStored }, today)
	if joined(problems) != strings.Join(warnings, "\n") ||
		!strings.Contains(string(r.Certificates[model.CertificateName].KeyPem), "PRIVATE KEY") {
		t.Errorf("problems:\n%s", joined(problems))
	}
	// a new certificate for the stored key
	_, problems = parse([]byte(sslDocument), func(name string) ([]byte, error) {
		if name == "./ssl/cert.pem" {
			return files[name], nil
		}
		return files[name], ErrStored
	}, today)
	if joined(problems) != warnings[1] {
		t.Errorf("problems:\n%s", joined(problems))
	}
}

// The rest of a config is validated even if its files are unavailable.
func TestConfigWithoutFileContentIsChecked(t *testing.T) {
	elsewhere := func(string) ([]byte, error) { return nil, ErrStored }
	if r, problems := parse([]byte(storedDocument), elsewhere, today); r == nil || problems.HasErrors() {
		t.Errorf("problems:\n%s", joined(problems))
	}
	_, problems := parse([]byte(sslDocument+"  prot: 1\n"), elsewhere, today)
	if !problems.HasErrors() || !strings.Contains(joined(problems), "prot") {
		t.Errorf("problems:\n%s", joined(problems))
	}
	_, problems = parse([]byte(sslDocument), func(name string) ([]byte, error) {
		if name == "./ssl/key.pem" {
			return nil, ErrStored
		}
		return nil, errors.New("gone")
	}, today)
	if !strings.Contains(joined(problems), `"./ssl/cert.pem" cannot be read: gone`) {
		t.Errorf("problems:\n%s", joined(problems))
	}
}
