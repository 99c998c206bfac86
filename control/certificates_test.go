package control

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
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
		c, pair := start(t, optionsFor(t.TempDir())), certtest.New(t).Issue(t, "a.example")
		join(t, c, &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2", IgnoreIssued: true})
		value, err := proto.Marshal(&fleetv1.IssuedCertificate{Names: []string{"a.example"}, ChainPem: pair.ChainPEM, KeyPem: pair.KeyPEM})
		if err != nil {
			t.Fatal(err)
		}
		putEntry(t, c, "certificate/a.example", string(value))
		testenv.Eventually(t, "n1 serves it", func() bool { return certificateLines(c) == "a.example acme valid n1" })
	})
}
