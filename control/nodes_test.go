package control

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
)

func TestEnrollWithAnInvalidToken(t *testing.T) {
	c := start(t, optionsFor(t.TempDir()))
	other := start(t, optionsFor(t.TempDir()))
	request := requestFor(t, newKey(t))
	good := joinToken(t, c)
	for name, tt := range map[string]struct {
		token string
		want  error
	}{
		"empty":               {"", identity.ErrTokenMalformed},
		"cut":                 {good[:len(good)-1], identity.ErrTokenMalformed},
		"of another cluster":  {joinToken(t, other), identity.ErrTokenUnknown},
		"for a control":       {tokenIn(t, c, ControlTokenFile), identity.ErrTokenKind},
		"a control's as ours": {strings.Replace(tokenIn(t, c, ControlTokenFile), "psc1", "psj1", 1), identity.ErrTokenKind},
		"endless":             {strings.Repeat("a", 1<<20), identity.ErrTokenMalformed},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := c.Nodes.Enroll(t.Context(), tt.token, "n1", request)
			errorIs(t, err, tt.want)
		})
	}
	if nodes := c.Status.Nodes().GetNodes(); len(nodes) != 0 {
		t.Errorf("status shows %v", nodes)
	}
}

func TestEnrollWithAnInvalidRequest(t *testing.T) {
	c := start(t, optionsFor(t.TempDir()))
	request := requestFor(t, newKey(t))
	for name, tt := range map[string]struct {
		node    string
		request []byte
	}{
		"no name":         {"", request},
		"a path":          {"../n1", request},
		"too long":        {strings.Repeat("n", 64), request},
		"no request":      {"n1", nil},
		"broken request":  {"n1", request[:len(request)-1]},
		"another's bytes": {"n1", []byte("hello")},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), tt.node, tt.request)
			errorIs(t, err, store.ErrInvalid)
		})
	}
	if len(c.store.Nodes()) != 0 {
		t.Error("something was registered")
	}
}

func TestEnrollWithTheNameOfAConnectedNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		_, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), "n1", requestFor(t, newKey(t)))
		errorIs(t, err, nodes.ErrNameTaken)
		if !strings.Contains(err.Error(), `"n1"`) {
			t.Errorf("the error does not name the node: %v", err)
		}
		n.Close()
		enrol(t, c, "n1")
	})
}

func TestEnrollWithANameThatDiffersInCaseOnly(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		enrol(t, c, "Edge-1")
		token, stored := createToken(t, c, access.TokenRequest{Uses: 1})
		for _, name := range []string{"edge-1", "EDGE-1"} {
			err := enrolWith(t, c, token, name)
			errorIs(t, err, nodes.ErrSimilarName)
			if !strings.Contains(err.Error(), `"`+name+`": node "Edge-1" already exists`) ||
				!strings.Contains(err.Error(), "pyservectl node revoke") {
				t.Errorf("the error is %v", err)
			}
		}
		if now, _ := c.store.Token(stored.ID); now.Uses != 0 || len(c.store.Nodes()) != 1 {
			t.Errorf("%d uses, the nodes are %v", now.Uses, c.store.Nodes())
		}
		enrol(t, c, "Edge-1")
		if _, err := c.Nodes.Revoke(t.Context(), "Edge-1"); err != nil {
			t.Fatal(err)
		}
		if err := enrolWith(t, c, token, "edge-1"); err != nil {
			t.Error(err)
		}
	})
}

// TestRegisteredNodesMayDifferInCaseOnly covers names registered by an earlier version that did not check
// them.
func TestRegisteredNodesMayDifferInCaseOnly(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		enrol(t, c, "n1")
		if err := c.store.PutNode(t.Context(), store.Node{Name: "N1", Enrolled: time.Now()}); err != nil {
			t.Fatal(err)
		}
		enrol(t, c, "N1")
		enrol(t, c, "n1")
	})
}

// clockWithHook returns a frozen clock, so that the reconnect grace period does not expire on a slow machine.
// After arm is called, the next clock read runs do once, in a new goroutine.
func clockWithHook(do func()) (now func() time.Time, arm func()) {
	var armed atomic.Bool
	at := time.Now()
	return func() time.Time {
		if armed.CompareAndSwap(true, false) {
			go do()
		}
		return at
	}, func() { armed.Store(true) }
}

func TestEnrollAfterAStartWaitsForTheNodeWithTheName(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, _ := New(optionsFor(dir))
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		peer, token := enrol(t, c, "n1"), joinToken(t, c)
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Millisecond) // the restart
		n, o := &fleettest.Node{Name: "n1"}, optionsFor(dir)
		connected := make(chan struct{})
		var arm func()
		o.Now, arm = clockWithHook(func() {
			defer close(connected)
			n.Connect(serving(c, peer))
		})
		c = start(t, o)
		arm()
		_, err := c.Nodes.Enroll(t.Context(), token, "n1", requestFor(t, newKey(t)))
		<-connected
		defer n.Close()
		errorIs(t, err, nodes.ErrNameTaken)
		if err := c.Nodes.CheckRegistered(peer); err != nil {
			t.Errorf("the node that was there: %v", err)
		}
	})
}

func TestNameBelongsToItsFirstKeyUnlessTheTokenReplacesIt(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		key := newKey(t)
		request := requestFor(t, key)
		issued, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), "n1", request)
		if err != nil {
			t.Fatal(err)
		}
		old := peerOf(t, "n1", issued.GetCertificate())
		away := &fleettest.Node{Name: "n1"}
		connect(t, c, old, away)
		away.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("n1") })
		err = enrolWith(t, c, joinToken(t, c), "n1")
		errorIs(t, err, nodes.ErrNameReserved)
		if err == nil || !strings.Contains(err.Error(), "pyservectl node revoke n1") {
			t.Errorf("the error does not say what to do: %v", err)
		}
		if err := c.Nodes.CheckRegistered(old); err != nil {
			t.Errorf("the node that is away: %v", err)
		}
		if _, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), "n1", request); err != nil {
			t.Errorf("the same node again: %v", err)
		}

		token, _ := createToken(t, c, access.TokenRequest{Replace: true})
		ctx, _ := audit.Begin(t.Context(), "", "", "", "Enroll")
		if issued, err = c.Nodes.Enroll(ctx, token, "n1", requestFor(t, newKey(t))); err != nil {
			t.Fatal(err)
		}
		replaced := peerOf(t, "n1", issued.GetCertificate())
		if got := trail(t, c, "n1"); len(got) != 1 || !strings.Contains(got[0], "the name passes from the key") {
			t.Errorf("the trail holds %q", got)
		}
		if got := journalOf(c, "node-replaced"); len(got) != 1 || !strings.Contains(got[0], "n1") {
			t.Errorf("the events are %q", got)
		}

		conn := fleettest.Open(serving(c, old))
		errorIs(t, conn.Wait(), nodes.ErrNotRegistered)
		_, err = c.Nodes.Renew(old, request)
		errorIs(t, err, nodes.ErrNotRegistered)
		n := &fleettest.Node{Name: "n1"}
		connect(t, c, replaced, n)
	})
}

// A node that stops before saving its identity enrolls with a different key on its next start.
func TestNameOfANodeThatNeverConnectedIsFree(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		enrol(t, c, "n1")
		if err := enrolWith(t, c, joinToken(t, c), "n1"); err != nil {
			t.Error(err)
		}
	})
}

// TestReplacementOfAVanishedNode replaces a node whose machine vanished without closing its connection.
func TestReplacementOfAVanishedNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now = clock.Now
		c := start(t, o)
		vanished := fleettest.Open(serving(c, enrol(t, c, "n1")))
		defer vanished.Wait()
		defer vanished.Break()
		vanished.Send(fleettest.Hello("n1", nil))
		testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n1") })

		token, _ := createToken(t, c, access.TokenRequest{Replace: true})
		errorIs(t, enrolWith(t, c, joinToken(t, c), "n1"), nodes.ErrNameTaken)
		clock.advance(10 * time.Second)
		errorIs(t, enrolWith(t, c, joinToken(t, c), "n1"), nodes.ErrNameReserved)
		if err := enrolWith(t, c, token, "n1"); err != nil {
			t.Error(err)
		}
	})
}

func TestRevokedAndForgottenNamesAreFree(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now = clock.Now
		c := start(t, o)
		enrol(t, c, "n1")
		if _, err := c.Nodes.Revoke(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		if err := enrolWith(t, c, joinToken(t, c), "n1"); err != nil {
			t.Errorf("after it was revoked: %v", err)
		}
		clock.advance(time.Hour + time.Second)
		if err := enrolWith(t, c, joinToken(t, c), "n1"); err != nil {
			t.Errorf("after it was forgotten: %v", err)
		}
	})
}

func TestEnrollingAgainWithTheSameKeyKeepsTheCertificateValid(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		request := requestFor(t, newKey(t))
		first, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), "n1", request)
		if err != nil {
			t.Fatal(err)
		}
		// The response was lost, so the node enrolls again.
		if _, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), "n1", request); err != nil {
			t.Fatal(err)
		}
		if err := c.Nodes.CheckRegistered(peerOf(t, "n1", first.GetCertificate())); err != nil {
			t.Error(err)
		}
	})
}

func TestRenewRequiresTheRegisteredKey(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		key := newKey(t)
		issued, err := c.Nodes.Enroll(t.Context(), joinToken(t, c), "n1", requestFor(t, key))
		if err != nil {
			t.Fatal(err)
		}
		peer := peerOf(t, "n1", issued.GetCertificate())
		fresh, err := c.Nodes.Renew(peer, requestFor(t, key))
		if err != nil {
			t.Fatal(err)
		}
		renewed := peerOf(t, "n1", fresh.GetCertificate())
		if renewed.KeyHash != peer.KeyHash || renewed.Expires.Before(peer.Expires) {
			t.Fatalf("renewed as %+v, want the key of %+v and no earlier expiry", renewed, peer)
		}
		_, err = c.Nodes.Renew(peer, requestFor(t, newKey(t)))
		errorIs(t, err, nodes.ErrNotRegistered)
		_, err = c.Nodes.Renew(peer, []byte("nonsense"))
		errorIs(t, err, store.ErrInvalid)
		_, err = c.Nodes.Renew(identity.Peer{Role: identity.RoleNode, Name: "stranger"}, requestFor(t, key))
		errorIs(t, err, nodes.ErrRevoked)
	})
}

func TestLeftNodeStaysLeftAfterARestart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, _ := New(optionsFor(dir))
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		peer := enrol(t, c, "n1")
		n := &fleettest.Node{Name: "n1"}
		n.Connect(serving(c, peer))
		testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n1") })
		if err := n.Leave(); err != nil {
			t.Errorf("the stream of a node that leaves ends with %v", err)
		}
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		c = start(t, optionsFor(dir))
		if rows := c.Status.Nodes().GetNodes(); len(rows) != 1 || rows[0].GetState() != "left" {
			t.Errorf("status shows %v", rows)
		}
		connect(t, c, peer, n)
		if node, _ := c.store.Node("n1"); node.Left {
			t.Error("a node that came back counts as left")
		}
	})
}

// A machine is replaced: the old node leaves while the new one enrolls under its name. Recording the
// departure must not restore the old key.
func TestDepartureDoesNotRestoreAReplacedKey(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, _ := createToken(t, c, access.TokenRequest{Replace: true})
		for range 20 {
			peer := enrol(t, c, "n1")
			n := &fleettest.Node{Name: "n1"}
			n.Connect(serving(c, peer))
			testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n1") })
			var leaving sync.WaitGroup
			leaving.Go(func() { n.Leave() })
			var replaced identity.Peer
			request := requestFor(t, newKey(t))
			testenv.Eventually(t, "enrolled", func() bool {
				issued, err := c.Nodes.Enroll(t.Context(), token, "n1", request)
				if err == nil {
					replaced = peerOf(t, "n1", issued.GetCertificate())
				}
				return err == nil
			})
			leaving.Wait()
			if err := c.Nodes.CheckRegistered(replaced); err != nil {
				t.Fatalf("the new machine is not registered: %v", err)
			}
		}
	})
}
