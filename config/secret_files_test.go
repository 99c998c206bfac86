package config

import (
	"errors"
	"regexp"
	"strings"
	"testing"
)

// secretFiles are files that users might reference by mistake. The secret parts are enclosed in «».
var secretFiles = map[string]string{
	"token":         "«pst1.3f2a9c01b7de.Zm9vYmFy»\n",
	"key in base64": "«q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA=»\n",
	"private key": "-----BEGIN PRIVATE KEY-----\n«MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0w»\n" +
		"«awIBAQQgevZzL1gdAFr88hb2»\n-----END PRIVATE KEY-----\n",
	"context":           "cluster: «9c01b7de»\nendpoints: [«10.1.2.3:7400»]\nkey: |\n  -----BEGIN PRIVATE KEY-----\n  «MIGHAgEAMBMG»\n",
	"env":               "# production\nDB_USER=«shopadmin»\nDB_PASSWORD=«hunter2 is: long»\nAPI_KEY=«*sk-live-123»\n",
	"env of a server":   "DB_PASSWORD=«hunter2»\nSERVER=a\nssl=true\n",
	"broken kubeconfig": "clusters:\n- cluster:\n    server: https://a\nusers\n- token=«eyJhbGciOi»\n",
	"kubeconfig": "apiVersion: v1\nkind: Config\nclusters:\n- cluster: {server: 'https://«k8s.internal»'}\n" +
		"users:\n- user: {token: «eyJhbGciOi»}\n",
	"netrc":              "machine «git.internal» login «alice» password «s3cr3t: x»\n",
	"pgpass":             "db:5432:shop:alice:«correcthorse»\n",
	"htpasswd":           "alice:«$apr1$Zx$0123456789»\nbob:«{SHA}W6ph5Mm5Pz8»\n",
	"service account":    `{"type": "service_account", "private_key_id": "«abcdef0123»", "private_key": "«MIIEvQ»"`,
	"docker credentials": `{"auths": {"registry.internal": {"auth": "«YWxpY2U6c2VjcmV0»"}}}`,
	"aws credentials":    "[default]\naws_access_key_id = «AKIAIOSFODNN7»\naws_secret_access_key = «wJalrXUtnFEMI/K7MDENG»\n",
	"alias":              "«*p4ssw0rd»\n",
	"tag":                "«!p4ssw0rd» x\n",
	"vault":              "password: !«vault-s3cr3t» |\n  «6238»\n«sup3rs3cr3t»: 1\n«sup3rs3cr3t»: 2\n",
	"template":           "password: {{ «s3cr3tname» }}\n",
}

var hiddenPart = regexp.MustCompile("«([^»]*)»")

func TestSecretFileIsNotQuoted(t *testing.T) {
	for name, text := range secretFiles {
		t.Run(name, func(t *testing.T) {
			content := hiddenPart.ReplaceAllString(text, "$1")
			utf16 := "\xff\xfe"
			for _, c := range []byte(content) {
				utf16 += string([]byte{c, 0})
			}
			for _, content := range []string{content, "\ufeff" + strings.ReplaceAll(content, "\n", "\r\n"), utf16} {
				resources, problems := Parse([]byte(content), nil)
				wantHidden(t, text, joined(problems))
				if resources != nil || !problems.HasErrors() {
					t.Error("the file was accepted")
				}
				_, problems = Parse([]byte("extensions: [{type: routing, source: secret}]\n"),
					func(string) ([]byte, error) { return []byte(content), nil })
				wantHidden(t, text, joined(problems))
				namedFiles([]byte(content))
				_, problems = Parse([]byte("ssl: {enabled: true, cert_file: a, key_file: a}\n"),
					func(string) ([]byte, error) { return []byte(content), errors.New("x") })
				wantHidden(t, text, joined(problems))
			}
		})
	}
}

func wantHidden(t *testing.T, text, message string) {
	t.Helper()
	for _, hidden := range hiddenPart.FindAllStringSubmatch(text, -1) {
		if strings.Contains(message, hidden[1]) {
			t.Errorf("%q is quoted:\n%s", hidden[1], message)
		}
	}
}
