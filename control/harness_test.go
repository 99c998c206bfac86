package control

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience bounds every wait for other goroutines.
const patience = time.Minute

func optionsFor(dir string) Options {
	return Options{
		DataDir: dir, Name: "c1", Endpoint: "127.0.0.1:7400", Version: "test", Logger: slog.New(slog.DiscardHandler),
	}
}

// start starts a control node and stops it when the test ends.
func start(t *testing.T, o Options) *Control {
	t.Helper()
	c, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	})
	return c
}

func joinToken(t *testing.T, c *Control) string { return tokenIn(t, c, JoinTokenFile) }

func tokenIn(t *testing.T, c *Control, file string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(c.options.DataDir, file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(data))
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func requestFor(t *testing.T, key *ecdsa.PrivateKey) []byte {
	t.Helper()
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		t.Fatal(err)
	}
	return request
}

func peerOf(t *testing.T, name string, certificate []byte) identity.Peer {
	t.Helper()
	hash, err := identity.KeyHash(certificate)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(certificate)
	if err != nil {
		t.Fatal(err)
	}
	key, err := voucher.KeyOf(leaf.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	return identity.Peer{Role: identity.RoleNode, Name: name, KeyHash: hash, Key: key, Expires: leaf.NotAfter}
}

// enrol enrolls a node with a new key, replacing any node with the same name.
func enrol(t *testing.T, c *Control, name string) identity.Peer {
	t.Helper()
	token := joinToken(t, c)
	if _, known := c.store.Node(name); known {
		token, _ = createToken(t, c, access.TokenRequest{Replace: true})
	}
	issued, err := c.Nodes.Enroll(t.Context(), token, name, requestFor(t, newKey(t)))
	if err != nil {
		t.Fatal(err)
	}
	return peerOf(t, name, issued.GetCertificate())
}

// serving returns the handler for a node's streams.
func serving(c *Control, peer identity.Peer) func(fleettest.Stream) error {
	return func(s fleettest.Stream) error { return c.Nodes.Serve(peer, s) }
}

// join enrolls nodes and keeps them connected until the test ends.
func join(t *testing.T, c *Control, nodes ...*fleettest.Node) {
	t.Helper()
	for _, n := range nodes {
		connect(t, c, enrol(t, c, n.Name), n)
	}
}

func connect(t *testing.T, c *Control, peer identity.Peer, n *fleettest.Node) {
	t.Helper()
	n.Connect(serving(c, peer))
	t.Cleanup(func() { n.Close() })
	testenv.Eventually(t, n.Name+" is connected", func() bool { return c.fleet.Connected(n.Name) })
}

// document returns a config with one route per backend port.
func document(ports ...int) Document {
	var b strings.Builder
	b.WriteString("server:\n  port: 8080\n  reverse_proxy:\n")
	for _, port := range ports {
		fmt.Fprintf(&b, "    - {path: /p%d, host: 127.0.0.1, port: %d}\n", port, port)
	}
	return Document{Data: []byte(b.String())}
}

// story holds the events of an apply, one per line.
type story []string

func (s *story) emit(e *operatorv1.ApplyEvent) {
	switch e := e.GetEvent().(type) {
	case *operatorv1.ApplyEvent_Problem:
		*s = append(*s, fmt.Sprintf("problem %d %s", e.Problem.GetLine(), e.Problem.GetPath()))
	case *operatorv1.ApplyEvent_Change:
		*s = append(*s, fmt.Sprintf("%s %s %s",
			strings.ToLower(strings.TrimPrefix(e.Change.GetAction().String(), "CHANGE_ACTION_")),
			e.Change.GetKind(), e.Change.GetName()))
	case *operatorv1.ApplyEvent_Node:
		line := fmt.Sprintf("%s %s", e.Node.GetName(), strings.ToLower(strings.TrimPrefix(e.Node.GetPhase().String(), "NODE_PHASE_")))
		if note := e.Node.GetNote(); note != "" {
			line += ": " + note
		}
		*s = append(*s, line)
	}
}

// of returns the lines that start with word, such as a node name, with that prefix removed.
func (s story) of(word string) []string {
	var out []string
	for _, line := range s {
		if strings.HasPrefix(line, word+" ") {
			out = append(out, strings.TrimPrefix(line, word+" "))
		}
	}
	return out
}

func applyConfig(t *testing.T, c *Control, d Document, o *operatorv1.ApplyOptions) (*operatorv1.ApplyResult, story) {
	t.Helper()
	var s story
	result, err := c.Rollouts.Apply(t.Context(), "admin", d, o, s.emit)
	if err != nil {
		t.Fatal(err)
	}
	return result, s
}

// mustApply applies a config and fails the test unless every node serves it.
func mustApply(t *testing.T, c *Control, d Document) *operatorv1.ApplyResult {
	t.Helper()
	result, s := applyConfig(t, c, d, nil)
	if result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
		t.Fatalf("the outcome is %v: %s\n%s", result.GetOutcome(), result.GetReason(), strings.Join(s, "\n"))
	}
	return result
}

func checkOutcome(t *testing.T, result *operatorv1.ApplyResult, want operatorv1.ApplyOutcome, revision uint64, reason string) {
	t.Helper()
	if result.GetOutcome() != want || result.GetRevision() != revision || !strings.Contains(result.GetReason(), reason) {
		t.Errorf("got %v, want %v of revision %d, with the reason %q", result, want, revision, reason)
	}
}

// checkRevision fails the test unless the store and all nodes are at the given revision. Zero means no
// revision.
func checkRevision(t *testing.T, c *Control, revision uint64, nodes ...*fleettest.Node) {
	t.Helper()
	var active uint64
	if a := c.store.Active(); a != nil {
		active = a.Number
	}
	rolledBack, err := c.store.RolledBack()
	if err != nil {
		t.Fatal(err)
	}
	skipped := len(slices.DeleteFunc(rolledBack, func(r *storev1.Rollout) bool {
		return r.GetRevision().GetRelease().GetRevision() > revision
	}))
	if active != revision || len(c.store.Revisions())+skipped != int(revision) {
		t.Errorf("the store is at revision %d with %d in its history, want %d", active, len(c.store.Revisions()), revision)
	}
	for _, n := range nodes {
		if got := n.Applied().GetRevision(); got != revision {
			t.Errorf("node %s serves revision %d, want %d", n.Name, got, revision)
		}
	}
}

func errorIs(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("the error is %v, want %v", err, want)
	}
}

func contains(log []string, word string) bool { return slices.Contains(log, word) }

// awaitNothingPrepared waits until no node holds an uncommitted revision, because it was aborted or, after an
// early rejection, never offered.
func awaitNothingPrepared(t *testing.T, nodes ...*fleettest.Node) {
	t.Helper()
	for _, n := range nodes {
		testenv.Eventually(t, n.Name+" holds no prepared revision", func() bool {
			log := n.Log()
			return len(log) == 0 || log[len(log)-1] == "abort" || log[len(log)-1] == "commit"
		})
	}
}

// Component limits that the tests rely on.
const (
	refusalBurst      = 10
	refusalInterval   = 10 * time.Minute
	reconnectGrace    = 30 * time.Second
	maxMaintenance    = 30 * 24 * time.Hour
	maxBackendAddress = 300
	maxSampleRoutes   = 1000
)
