package control

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/teams"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const withCertificate = "server:\n  reverse_proxy:\n    - {path: /, port: 80}\n" +
	"ssl:\n  enabled: true\n  cert_file: a.pem\n  key_file: a.key\n"

// certificateLines returns a line for each certificate: its names, source, state and nodes.
func certificateLines(c *Control) string {
	var lines []string
	for _, row := range c.Certificates.List() {
		lines = append(lines, strings.Join([]string{strings.Join(row.GetNames(), ","), row.GetSource(),
			row.GetState(), strings.Join(row.GetNodes(), ",")}, " "))
	}
	return strings.Join(lines, "; ")
}

func TestCertificatesOfNodesWithDifferentRevisions(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, ca := start(t, optionsFor(t.TempDir())), certtest.New(t)
		n1, n2 := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2"}
		join(t, c, n1, n2)
		use := func(name string) Document {
			pair := ca.Issue(t, name)
			return Document{Data: []byte(withCertificate), Files: map[string][]byte{"a.pem": pair.ChainPEM, "a.key": pair.KeyPEM}}
		}
		if got := certificateLines(c); got != "" {
			t.Errorf("before the first apply: %s", got)
		}
		mustApply(t, c, use("old.example"))
		n2.SetRefuse(func(*fleetv1.Release) []*fleetv1.Refusal { return []*fleetv1.Refusal{fleettest.Refusal("", "busy")} })
		result, _ := applyConfig(t, c, use("new.example"), &operatorv1.ApplyOptions{Skip: []string{"n2"}})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 2, "")
		if got, want := certificateLines(c), "new.example file valid n1; old.example file valid n2"; got != want {
			t.Errorf("%s, want %s", got, want)
		}
	})
}

func TestExpiringCertificatesAreReported(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var later atomic.Int64
		o := optionsFor(t.TempDir())
		o.Now = func() time.Time { return time.Now().Add(time.Duration(later.Load())) }
		c, pair := start(t, o), certtest.New(t).IssueUntil(t, time.Now().Add(6*time.Hour), "a.example",
			"b.example")
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, Document{Data: []byte(withCertificate), Files: map[string][]byte{"a.pem": pair.ChainPEM, "a.key": pair.KeyPEM}})
		reports := func() (n int) {
			events, _ := c.Journal.Recent(100)
			for _, e := range events {
				if e.Kind == "certificate-ending" && e.Subject == "a.example" {
					n++
				}
			}
			return n
		}
		testenv.Eventually(t, "an event about the certificate", func() bool { return reports() == 1 })
		if notes := strings.Join(c.Status.Nodes().GetNotes(), "; "); !strings.HasPrefix(notes, "a.example: the certificate expires on ") {
			t.Errorf("the notes are %q", notes)
		}
		later.Store(int64(48 * time.Hour))
		putEntry(t, c, "other", "x") // wakes the check
		testenv.Eventually(t, "an event about the expired certificate", func() bool { return reports() == 2 })
		if got := certificateLines(c); got != "a.example,b.example file expired n1" {
			t.Error(got)
		}
	})
}

func TestIssuedCertificatesAreListed(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2", IgnoreIssued: true})
		storeCertificate(t, c, "a.example")
		testenv.Eventually(t, "n1 serves it", func() bool { return certificateLines(c) == "a.example acme valid n1" })
	})
}

func TestWarnsOfCertificatesThatAreServedButNotRenewed(t *testing.T) {
	const (
		acme     = "acme: {directory: 'https://127.0.0.1:1/', hosts: [other.example.com]}"
		listed   = "acme: {directory: 'https://127.0.0.1:1/', hosts: [other.example.com, a.example.com]}"
		local    = "local_ca: true"
		anyHost  = "port: 1"
		named    = "port: 1, hosts: [a.example.com]"
		wildcard = "port: 1, hosts: ['*.example.com']"
		toHosts  = " still serves it over HTTPS (to keep it, list the name in ssl.acme.hosts)"
	)
	config := func(route, ssl string) Document {
		return Document{Data: fmt.Appendf(nil, "server: {http_port: 80, reverse_proxy: [{name: app, %s}, "+
			"{name: b, hosts: [b.test], port: 1}]}\nssl: {enabled: true, %s}", route, ssl)}
	}

	for name, tt := range map[string]struct {
		before, after Document
		want          string
	}{
		"removed from acme.hosts": {config(anyHost, listed), config(anyHost, acme), "a route without hosts" + toHosts},
		"route loses its hosts":   {config(named, acme), config(anyHost, acme), "a route without hosts" + toHosts},
		"replaced by a wildcard":  {config(named, acme), config(wildcard, acme), "a route for *.example.com" + toHosts},
		"acme is removed": {
			config(named, acme), config(named, local),
			"a route for a.example.com still serves it over HTTPS (to keep it, restore ssl.acme)",
		},
		"moved to acme.hosts": {config(named, acme), config(anyHost, listed), ""},
		"route is removed":    {config(named, acme), config("port: 1, hosts: [c.example.com]", acme), ""},
		"only a 404 remains":  {config(named, acme), config("respond: {status: 404}", acme), ""},
		"only HTTP remains":   {config(named, acme), config(named+", listeners: [http]", acme), ""},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c := start(t, optionsFor(t.TempDir()))
				mustApply(t, c, tt.before)
				storeCertificate(t, c, "a.example.com")

				warnings := warningsOf(t, c, tt.after)
				for source, text := range map[string]string{
					"warnings": warnings, "note": c.Issuer.LapseNote(), "row": c.Certificates.List()[0].GetReason(),
				} {
					_, got, _ := strings.Cut(text, "no longer renewed, although ")
					if got, _, _ = strings.Cut(got, ";"); got != tt.want {
						t.Errorf("%s = %q, want the reason %q", source, text, tt.want)
					}
				}
			})
		})
	}
}

func TestTeamIsWarnedOnlyAboutItsOwnRoutes(t *testing.T) {
	for hosts, want := range map[string]bool{"'*.example.com'": true, "b.example.com": false} {
		testenv.Bubble(t, func(t *testing.T) {
			c := start(t, optionsFor(t.TempDir()))
			mustApply(t, c, Document{Data: []byte("server: {reverse_proxy: [{name: app, port: 1}]}\n" +
				"ssl: {enabled: true, acme: {directory: 'https://127.0.0.1:1/', hosts: [other.test]}}")})
			grant := teams.Grant{Hosts: []string{"*.example.com"}}
			if err := c.Teams.Create(t.Context(), "admin", "shop", grant); err != nil {
				t.Fatal(err)
			}
			config := func(hosts string) Document {
				text := "server: {reverse_proxy: [{name: web, host: 10.0.0.1, hosts: [" + hosts + "]}]}"
				return Document{Team: "shop", Data: []byte(text)}
			}
			mustApply(t, c, config("a.example.com"))
			storeCertificate(t, c, "a.example.com")

			got := warningsOf(t, c, config(hosts))
			if strings.Contains(got, "(to keep it, list the name in a route's hosts)") != want {
				t.Errorf("hosts %s: warnings = %q, want one about the certificate: %v", hosts, got, want)
			}
		})
	}
}

func storeCertificate(t *testing.T, c *Control, name string) {
	t.Helper()
	pair := certtest.New(t).Issue(t, name)
	value, err := proto.Marshal(&fleetv1.IssuedCertificate{
		Names: []string{name}, ChainPem: pair.ChainPEM, KeyPem: pair.KeyPEM,
	})
	if err != nil {
		t.Fatal(err)
	}
	putEntry(t, c, "certificate/"+name, string(value))
}
