package control

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/trust/skew"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
)

// testClock is a clock that the test moves forward.
type testClock struct{ now atomic.Pointer[time.Time] }

func newClock() *testClock {
	c := &testClock{}
	now := time.Now()
	c.now.Store(&now)
	return c
}

func (c *testClock) Now() time.Time { return *c.now.Load() }

func (c *testClock) advance(by time.Duration) {
	next := c.Now().Add(by)
	c.now.Store(&next)
}

func createToken(t *testing.T, c *Control, r access.TokenRequest) (string, store.Token) {
	t.Helper()
	if r.Kind == 0 {
		r.Kind = identity.TokenJoin
	}
	token, stored, err := c.Tokens.Create(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return token, stored
}

// enrolWith enrolls a node with a new key.
func enrolWith(t *testing.T, c *Control, token, name string) error {
	t.Helper()
	_, err := c.Nodes.Enroll(t.Context(), token, name, requestFor(t, newKey(t)))
	return err
}

func TestTokenIsValidForItsNumberOfUses(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, stored := createToken(t, c, access.TokenRequest{Uses: 2})
		for _, name := range []string{"n1", "n2"} {
			if err := enrolWith(t, c, token, name); err != nil {
				t.Fatal(err)
			}
		}
		err := enrolWith(t, c, token, "n3")
		errorIs(t, err, store.ErrTokenExhausted)
		if known, _ := c.store.Token(stored.ID); known.Uses != 2 || c.Tokens.Valid(known) {
			t.Errorf("the token is %+v", known)
		}
		if len(c.store.Nodes()) != 2 {
			t.Errorf("the nodes are %v", c.store.Nodes())
		}
	})
}

func TestSingleUseTokenAdmitsOneConcurrentNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, _ := createToken(t, c, access.TokenRequest{Uses: 1})
		var let atomic.Int32
		var all sync.WaitGroup
		for i := range 16 {
			request := requestFor(t, newKey(t))
			all.Go(func() {
				if _, err := c.Nodes.Enroll(t.Context(), token, "n"+string(rune('a'+i)), request); err == nil {
					let.Add(1)
				}
			})
		}
		all.Wait()
		if let.Load() != 1 || len(c.store.Nodes()) != 1 {
			t.Errorf("%d nodes enrolled, %d are registered", let.Load(), len(c.store.Nodes()))
		}
	})
}

func TestRetryAfterALostResponseCostsNoSecondUse(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, stored := createToken(t, c, access.TokenRequest{Uses: 1})
		request := requestFor(t, newKey(t))
		for range 3 {
			if _, err := c.Nodes.Enroll(t.Context(), token, "n1", request); err != nil {
				t.Fatal(err)
			}
		}
		if known, _ := c.store.Token(stored.ID); known.Uses != 1 {
			t.Errorf("the token is %+v", known)
		}
		errorIs(t, enrolWith(t, c, token, "n2"), store.ErrTokenExhausted)
	})
}

func TestTokenExpires(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now = clock.Now
		c := start(t, o)
		token, stored := createToken(t, c, access.TokenRequest{TTL: time.Hour})
		clock.advance(time.Hour - time.Second)
		if err := enrolWith(t, c, token, "n1"); err != nil {
			t.Fatal(err)
		}
		clock.advance(time.Second)
		err := enrolWith(t, c, token, "n2")
		errorIs(t, err, store.ErrTokenExpired)
		if !strings.Contains(err.Error(), stored.Expires.UTC().Format(time.RFC3339)) {
			t.Errorf("the error has no time: %v", err)
		}
		clock.advance(8 * 24 * time.Hour)
		createToken(t, c, access.TokenRequest{})
		if _, known := c.store.Token(stored.ID); known {
			t.Error("a token that expired long ago is still remembered")
		}
		errorIs(t, enrolWith(t, c, token, "n2"), identity.ErrTokenUnknown)
		if err := enrolWith(t, c, joinToken(t, c), "n2"); err != nil {
			t.Errorf("the token of the first start: %v", err)
		}
	})
}

// With several control nodes, the clock that set the expiry may lag the one that checks it.
func TestTokenOfAnotherClockExpiresLater(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now = clock.Now
		c := start(t, o)
		other := store.Server{ID: "c2", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", Joined: clock.Now()}
		if err := c.store.Membership.PutServer(t.Context(), other); err != nil {
			t.Fatal(err)
		}
		token, _ := createToken(t, c, access.TokenRequest{TTL: time.Minute})
		clock.advance(time.Minute + skew.Tolerance - time.Second)
		if err := enrolWith(t, c, token, "n1"); err != nil {
			t.Error(err)
		}
		clock.advance(time.Second)
		errorIs(t, enrolWith(t, c, token, "n2"), store.ErrTokenExpired)
	})
}

func TestTokenAdmitsOnlyMatchingNames(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, _ := createToken(t, c, access.TokenRequest{Pattern: "edge-*"})
		for _, name := range []string{"n1", "edge", "xedge-1"} {
			err := enrolWith(t, c, token, name)
			errorIs(t, err, store.ErrTokenName)
			if !strings.Contains(err.Error(), "edge-*") || !strings.Contains(err.Error(), name) {
				t.Errorf("the error is %v", err)
			}
		}
		if err := enrolWith(t, c, token, "edge-1"); err != nil {
			t.Error(err)
		}
	})
}

func TestControlTokenDoesNotRegisterANode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, _ := createToken(t, c, access.TokenRequest{Kind: identity.TokenControl, Uses: 1})
		errorIs(t, enrolWith(t, c, token, "n1"), identity.ErrTokenKind)
		if err := c.Tokens.RedeemForControl(t.Context(), token, store.Node{Name: "c2", Enrolled: time.Now()}, nil); err != nil {
			t.Fatal(err)
		}
		if len(c.store.Nodes()) != 0 {
			t.Error("the control is registered as a node")
		}
		err := c.Tokens.RedeemForControl(t.Context(), token, store.Node{Name: "c3", Enrolled: time.Now()}, nil)
		errorIs(t, err, store.ErrTokenExhausted)
	})
}

func TestRevokedTokenIsRefused(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, stored := createToken(t, c, access.TokenRequest{})
		if err := enrolWith(t, c, token, "n1"); err != nil {
			t.Fatal(err)
		}
		if _, file, err := c.Tokens.Revoke(t.Context(), stored.ID); err != nil || file != "" {
			t.Fatalf("%q, %v", file, err)
		}
		errorIs(t, enrolWith(t, c, token, "n2"), identity.ErrTokenUnknown)
		if _, known := c.store.Node("n1"); !known {
			t.Error("a node that enrolled with the token is no longer registered")
		}
		_, _, err := c.Tokens.Revoke(t.Context(), stored.ID)
		errorIs(t, err, store.ErrTokenNotFound)
	})
}

func TestRevokedTokenOfAFileIsReplacedAtTheNextStart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, _ := New(optionsFor(dir))
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		old := joinToken(t, c)
		_, file, err := c.Tokens.Revoke(t.Context(), identity.TokenID(old))
		if err != nil || file != filepath.Join(dir, JoinTokenFile) {
			t.Fatalf("%q, %v", file, err)
		}
		errorIs(t, enrolWith(t, c, old, "n1"), identity.ErrTokenUnknown)
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		c = start(t, optionsFor(dir))
		if joinToken(t, c) == old {
			t.Error("the revoked token is still in the file")
		}
		if err := enrolWith(t, c, joinToken(t, c), "n1"); err != nil {
			t.Error(err)
		}
		errorIs(t, enrolWith(t, c, old, "n2"), identity.ErrTokenUnknown)
	})
}

func TestTokenSecretIsNotStored(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c := start(t, optionsFor(dir))
		token, _ := createToken(t, c, access.TokenRequest{})
		secret := strings.Split(token, ".")[2]
		err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
			if err != nil || e.IsDir() {
				return err
			}
			data, err := os.ReadFile(path)
			if strings.Contains(string(data), secret) {
				t.Errorf("%s holds the secret", path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	})
}

func TestRevokedNodeIsDisconnectedAndNotListed(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		peer := enrol(t, c, "n1")
		n, other := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2"}
		n.Connect(serving(c, peer))
		join(t, c, other)
		testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n1") && c.fleet.Connected("n2") })
		mustApply(t, c, document(1))
		connected, err := c.Nodes.Revoke(t.Context(), "n1")
		if err != nil || !connected {
			t.Fatalf("%t, %v", connected, err)
		}
		errorIs(t, n.Wait(), nodes.ErrRevoked)
		if rows := c.Status.Nodes().GetNodes(); len(rows) != 1 || rows[0].GetName() != "n2" || !c.Status.Nodes().GetConverged() {
			t.Errorf("status shows %v", rows)
		}
		errorIs(t, fleettest.Open(serving(c, peer)).Wait(), nodes.ErrRevoked)
		_, err = c.Nodes.Renew(peer, requestFor(t, newKey(t)))
		errorIs(t, err, nodes.ErrRevoked)
		if err := enrolWith(t, c, joinToken(t, c), "n1"); err != nil {
			t.Errorf("the name is not free: %v", err)
		}
		errorIs(t, fleettest.Open(serving(c, peer)).Wait(), nodes.ErrNotRegistered)
		_, err = c.Nodes.Revoke(t.Context(), "n9")
		errorIs(t, err, nodes.ErrNodeNotFound)
	})
}

// A killed node prevents convergence for a day unless it is revoked.
func TestRevokingADisconnectedNodeLetsStatusConverge(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n, killed := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2"}
		join(t, c, n)
		peer := enrol(t, c, "n2")
		killed.Connect(serving(c, peer))
		testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n2") })
		mustApply(t, c, document(1))
		killed.Close()
		if c.Status.Nodes().GetConverged() {
			t.Fatal("it converged without the node")
		}
		if connected, err := c.Nodes.Revoke(t.Context(), "n2"); err != nil || connected {
			t.Fatalf("%t, %v", connected, err)
		}
		if !c.Status.Nodes().GetConverged() {
			t.Errorf("the status is %v", c.Status.Nodes())
		}
	})
}

// Another control node revoked the node, so this one sees it only in the store.
func TestNodeRevokedByAnotherControlIsDisconnected(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		n.Connect(serving(c, enrol(t, c, "n1")))
		testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n1") })
		if err := c.store.RemoveNode(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		errorIs(t, n.Wait(), nodes.ErrRevoked)
	})
}
