package clientauth

import (
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/credentials"
)

func TestFirstMatchingRuleApplies(t *testing.T) {
	all := []*Rule{{hosts: []string{"a.b.test"}}, {hosts: []string{"*.b.test"}}, {hosts: []string{"c.b.test", "b.test"}}, {}}
	var rules Rules
	for _, r := range all {
		rules.Add(r)
	}
	for host, want := range map[string]int{
		"a.b.test": 0, "c.b.test": 1, "x.a.b.test": 1, strings.Repeat("x.", 500) + "b.test": 1, "b.test": 2, "xb.test": 3, "": 3,
	} {
		if got := rules.For([]byte(host)); got != all[want] {
			t.Errorf("%.20q: got the rule for %q, want rule %d", host, got.hosts, want)
		}
	}
}

func TestVerify(t *testing.T) {
	certificate := func(subject, issuer string, serial int64) *x509.Certificate {
		return &x509.Certificate{
			Raw: []byte(subject), RawSubject: []byte(subject), RawIssuer: []byte(issuer), SerialNumber: big.NewInt(serial),
		}
	}
	root, good, bad := certificate("root", "root", 1), certificate("good", "root", 2), certificate("bad", "root", 3)
	issuer := func(name string) []string { return []string{credentials.NameKey([]byte(name))} }
	rule := &Rule{
		Mode: tls.RequireAndVerifyClientCert, anchors: map[string]bool{"root": true, "bad": true},
		revoked: credentials.Revocations{"\x01": issuer("root"), "\x03": issuer("root"), "\x01\x00": issuer("good")},
	}
	type chain = []*x509.Certificate
	for name, c := range map[string]struct {
		chains []chain
		want   error
	}{
		"none":                     {nil, errMissing},
		"no match":                 {[]chain{{certificate("ann", "root", 9), root}}, nil},
		"revoked":                  {[]chain{{certificate("ann", "root", 1), root}}, errRevoked},
		"serial of another issuer": {[]chain{{certificate("ann", "good", 3), good, root}}, nil},
		"revoked by intermediate":  {[]chain{{certificate("ann", "good", 256), good, root}}, errRevoked},
		"revoked intermediate":     {[]chain{{certificate("ann", "bad", 9), bad}}, errRevoked},
		"removed CA":               {[]chain{{certificate("ann", "old", 9), certificate("old", "old", 1)}}, errUntrusted},
	} {
		var got error
		if n := testing.AllocsPerRun(1, func() { got = rule.Verify(c.chains) }); got != c.want || name == "no match" && n != 0 {
			t.Errorf("%s: got %v with %v allocations, want %v", name, got, n, c.want)
		}
	}
}
