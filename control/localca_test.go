package control

import (
	"bytes"
	"crypto/x509"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/teams"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func withLocalCA(setting, hosts string) Document {
	return Document{Data: []byte("server: {reverse_proxy: [{name: app, host: 10.0.0.1, hosts: [" + hosts + "]}]}\n" +
		"ssl: {enabled: true, local_ca: " + setting + "}\n")}
}

func localCAOf(t *testing.T, c *Control) []byte {
	t.Helper()
	ca, err := c.Issuer.LocalCA()
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// trustedNames returns the sorted names for which n has a certificate from ca.
func trustedNames(n *fleettest.Node, ca []byte) string {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)

	var names []string
	for key, value := range n.Issued() {
		m := &fleetv1.IssuedCertificate{}
		name, ok := strings.CutPrefix(key, "certificate/")
		if !ok || proto.Unmarshal([]byte(value), m) != nil {
			continue
		}
		if _, err := model.ParseLeaf(m.GetChainPem()).Verify(x509.VerifyOptions{Roots: roots,
			DNSName: name}); err == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func checkTrustedNames(t *testing.T, n *fleettest.Node, ca []byte, want string) {
	t.Helper()
	if got := trustedNames(n, ca); got != want {
		t.Errorf("%s has trusted certificates for %q, want %q", n.Name, got, want)
	}
}

// warningsOf applies a config, which must not be refused, and returns its warnings.
func warningsOf(t *testing.T, c *Control, d Document) string {
	t.Helper()
	var warnings []string
	result, err := c.Rollouts.Apply(t.Context(), "admin", d, nil, func(e *operatorv1.ApplyEvent) {
		if p := e.GetProblem(); p != nil {
			warnings = append(warnings, p.GetMessage())
		}
	})
	if err != nil || result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
		t.Fatalf("got %v, %v, with the problems %q", result, err, warnings)
	}
	return strings.Join(warnings, "\n")
}

func TestApplyDeliversLocalCertificates(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, n1 := start(t, optionsFor(t.TempDir())), &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		d := withLocalCA("true", "a.test, 10.0.0.1, example.com")
		applyConfig(t, c, d, &operatorv1.ApplyOptions{DryRun: true})
		_, err := c.Issuer.LocalCA()
		errorIs(t, err, certs.ErrNoLocalCA)
		_, err = c.Issuer.RotateLocalCA(t.Context())
		errorIs(t, err, certs.ErrNoLocalCA)

		mustApply(t, c, d)
		ca := localCAOf(t, c)
		checkTrustedNames(t, n1, ca, "10.0.0.1 a.test")
		if got := slices.Collect(maps.Keys(n1.Issued())); len(got) != 2 {
			t.Errorf("n1 has the entries %v, want only the certificates", got)
		}
		if got, want := certificateLines(c), "10.0.0.1 local valid n1; a.test local valid n1"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}

		mustApply(t, c, document(1))
		mustApply(t, c, withLocalCA("true", "b.test"))
		checkTrustedNames(t, n1, ca, "10.0.0.1 a.test b.test")
	})
}

func TestLocalCertificatesAreRenewedAfterARestart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		c := start(t, o)
		mustApply(t, c, withLocalCA("true", "a.test"))
		ca := localCAOf(t, c)
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}

		<-time.After(100 * 24 * time.Hour)
		c = start(t, o)
		n1 := &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		testenv.Eventually(t, "a new certificate", func() bool { return trustedNames(n1, ca) == "a.test" })
	})
}

func TestLocalCAReplacesNoACMECertificateByMistake(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		withACME := func(localCA, more string) Document {
			return withLocalCA(localCA+", acme: {directory: 'https://127.0.0.1:1/'"+more+"}",
				"shop.example.com")
		}
		mustApply(t, c, withACME("false", ""))
		if err := c.store.PutEntry(t.Context(), "certificate/shop.example.com", []byte{0}, nil); err != nil {
			t.Fatal(err)
		}

		const domain = "{domains: [example.com]}"
		got, _ := applyConfig(t, c, withACME(domain, ""), nil)
		if !got.GetPredictedHarm() || !strings.Contains(got.GetReason(), "such as shop.example.com") {
			t.Errorf("got %v, want a refusal", got)
		}
		mustApply(t, c, withACME(domain, ", hosts: [shop.example.com]"))
		got, _ = applyConfig(t, c, withACME(domain, ""), &operatorv1.ApplyOptions{AcceptHarm: true})
		if got.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
			t.Errorf("with --yes: got %v", got)
		}
	})
}

func TestNewLocalDomainRequiresARotation(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, n1 := start(t, optionsFor(t.TempDir())), &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		mustApply(t, c, withLocalCA("true", "a.test"))
		old := localCAOf(t, c)

		got := warningsOf(t, c, withLocalCA("{domains: [corp.example.com]}", "a.test, corp.example.com"))
		if !strings.Contains(got, "corp.example.com will get no certificate") ||
			!strings.Contains(got, "keys rotate local-ca") {
			t.Errorf("the warnings are %q", got)
		}
		if got := certificateLines(c); got != "a.test local valid n1; corp.example.com local failed " {
			t.Errorf("the certificates are %q", got)
		}

		m, err := c.Issuer.RotateLocalCA(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		checkTrustedNames(t, n1, m.GetCertificate(), "a.test corp.example.com")
		checkTrustedNames(t, n1, old, "")
	})
}

func TestTeamGetsLocalCertificatesWithinItsGrant(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, n1 := start(t, optionsFor(t.TempDir())), &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		if err := c.Teams.Create(t.Context(), "admin", "shop",
			teams.Grant{Hosts: []string{"shop.test", "example.com"}}); err != nil {
			t.Fatal(err)
		}
		mustApply(t, c, withLocalCA("true", "a.test, other.example.com"))
		route := func(hosts string) string {
			return "server: {reverse_proxy: [{name: web, host: 10.0.0.1, hosts: [" + hosts + "]}]}\n"
		}

		for _, text := range []string{
			route("bank.test"), route("'*.shop.test'"), route("10.0.0.1"),
			route("shop.test") + "ssl: {enabled: true, local_ca: {domains: [example.com]}}",
		} {
			result, _ := applyConfig(t, c, Document{Team: "shop", Data: []byte(text)}, nil)
			if result.GetOutcome() == teamApplied {
				t.Errorf("applied: %s", text)
			}
		}

		got := warningsOf(t, c, Document{Team: "shop", Data: []byte(route("shop.test, example.com"))})
		if !strings.Contains(got, "no certificate covers example.com") ||
			strings.Contains(got, "other.example.com") {
			t.Errorf("got %q, want a warning about only the team's public host", got)
		}
		checkTrustedNames(t, n1, localCAOf(t, c), "a.test shop.test")
	})
}

func TestRestoreBringsBackTheLocalCA(t *testing.T) {
	for name, hasOwnCA := range map[string]bool{"empty cluster": false, "cluster with a new CA": true} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				from := start(t, optionsFor(t.TempDir()))
				mustApply(t, from, withLocalCA("true", "a.test"))
				to, n1 := start(t, replacementFor(t, from)), &fleettest.Node{Name: "n1"}
				join(t, to, n1)
				if hasOwnCA {
					mustApply(t, to, withLocalCA("true", "a.test"))
				}

				restoreInto(t, from, to)
				ca := localCAOf(t, from)
				testenv.Eventually(t, "a certificate from the saved CA", func() bool {
					return trustedNames(n1, ca) == "a.test"
				})
				mustApply(t, to, withLocalCA("true", "a.test, b.test"))
				checkTrustedNames(t, n1, ca, "a.test b.test")
			})
		})
	}
}

func TestRestoreKeepsARotatedLocalCA(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		from := start(t, optionsFor(t.TempDir()))
		mustApply(t, from, withLocalCA("true", "a.test"))
		to := start(t, replacementFor(t, from))
		restoreInto(t, from, to)
		rotated, err := to.Issuer.RotateLocalCA(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		restoreInto(t, from, to)
		if !bytes.Equal(localCAOf(t, to), rotated.GetCertificate()) {
			t.Error("the restore has undone the rotation")
		}
	})
}

func TestCertificateOptionsWaitForOlderMembers(t *testing.T) {
	const replaceFiles = "server: {reverse_proxy: [{host: 10.0.0.1}]}\n" +
		"ssl: {enabled: true, acme: {directory: 'http://127.0.0.1:1/', hosts: [example.com], replace_files: true}}"
	for option, d := range map[string]Document{
		"ssl.local_ca":           withLocalCA("true", "a.test"),
		"ssl.acme.replace_files": {Data: []byte(replaceFiles)},
		"server.listeners.tls_offloaded": {Data: []byte("server: {listeners: [{name: a, port: 443, tls_offloaded: true}], " +
			"reverse_proxy: [{host: 10.0.0.1}]}")},
	} {
		older := slices.DeleteFunc(slices.Clone(model.NewerOptions()), func(name string) bool {
			return name == option
		})
		for member, add := range map[string]func(*testing.T, *Control){
			"c2": func(t *testing.T, c *Control) { addControlOfVersion(t, c, 10) },
			"n1": func(t *testing.T, c *Control) { join(t, c, &fleettest.Node{Name: "n1", Options: older}) },
		} {
			testenv.Bubble(t, func(t *testing.T) {
				c := start(t, optionsFor(t.TempDir()))
				add(t, c)
				result, _ := applyConfig(t, c, d, nil)
				checkOutcome(t, result, refused, 0, member)
				checkOutcome(t, result, refused, 0, path.Ext(option)[1:])
				_, err := c.Issuer.LocalCA()
				errorIs(t, err, certs.ErrNoLocalCA)
			})
		}
	}
}
