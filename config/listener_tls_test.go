package config

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/diff"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestTLSSettings(t *testing.T) {
	files := sslFiles(t)
	l := mustParse(t, sslDocument+
		"  min_version: 1.3\n  hsts: 365d\n  client_auth: {mode: require, ca_file: ./ca.pem, subject_header: X-Who}\n", files).Listener
	auth := l.GetClientAuth()
	if l.GetMinVersion() != "1.3" || l.GetHsts().GetSeconds() != 365*24*3600 || string(auth.GetCaPem()) != string(files["./ca.pem"]) ||
		auth.GetMode() != resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUIRE || auth.GetSubjectHeader() != "X-Who" {
		t.Errorf("%v", l)
	}
	plain := mustParse(t, sslDocument, files)
	for _, defaults := range []string{"min_version: \"1.2\"", "hsts: 0s", "certificates: []"} {
		if changes := diff.Resources(plain, mustParse(t, sslDocument+"  "+defaults+"\n", files)); len(changes) > 0 {
			t.Errorf("%s is a change: %v", defaults, changes)
		}
	}
}

// A backend that trusts the header must not receive it from clients while client certificates are temporarily
// disabled.
func TestSubjectHeaderIsReservedWithoutClientCertificates(t *testing.T) {
	files := sslFiles(t)
	off := strings.Replace(sslDocument, "enabled: true", "enabled: false", 1)
	for _, document := range []string{
		sslDocument + "  client_auth: {mode: off}\n", sslDocument + "  client_auth: {mode: false, ca_file: ./ca.pem}\n",
		off + "  client_auth: {mode: require, ca_file: ./ca.pem}\n",
	} {
		auth := mustParse(t, document, files).Listener.GetClientAuth()
		if auth.GetSubjectHeader() != "X-Client-Subject" || auth.GetMode() != 0 || auth.GetCaPem() != nil {
			t.Errorf("%s\n%v", document, auth)
		}
	}
}

func TestTLSSettingProblems(t *testing.T) {
	files := sslFiles(t)
	for settings, want := range map[string]string{
		"min_version: TLSv1.2":             `min_version: "TLSv1.2" is not valid here: expected 1.2 or 1.3`,
		"min_version: 1.1":                 `min_version: "1.1" is not valid here: did you mean 1.2?`,
		"hsts: 1":                          `hsts: 1 has no unit: use "1s" for seconds (valid units are ms, s, m and h)`,
		"client_auth: {mode: require}":     "client_auth.mode: requires a CA to verify client certificates: set ca_file",
		"client_auth: {ca_file: ./ca.pem}": "client_auth.ca_file: warning: has no effect: set mode: request or require",
		"client_auth: {mode: request, ca_file: ./ca.pem, subject_header: X_Forwarded-For}": `client_auth.subject_header: ` +
			`"X_Forwarded-For" is a reserved header: use a name such as X-Client-Subject`,
		"client_auth: {mode: request, ca_file: ./ca.pem, subject_header: a b}": `client_auth.subject_header: ` +
			`"a b" is not a header name: use only letters, digits and hyphens`,
	} {
		wantProblems(t, sslDocument+"  "+settings+"\n", files, "6: ssl."+want)
	}
}
