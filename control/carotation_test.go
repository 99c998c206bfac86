package control

import (
	"context"
	"path/filepath"
	"strings"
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
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// reportAuthority makes a node report the CA that issued its certificate.
func reportAuthority(n *fleettest.Node, hash []byte) {
	n.Send(fleettest.Status(&fleetv1.Status{Authority: hash}))
}

func TestRotationFinishesWhenNoCertificateNeedsTheOldCA(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		o := optionsFor(dir)
		var ahead atomic.Int64 // clock offset
		o.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		c := start(t, o)
		ahead.Store(int64(nodes.ReconnectTime)) // the reconnect grace period has passed
		old := c.ca.Hash()
		me := func() identity.Peer {
			return identity.Peer{Role: identity.RoleAdmin, Name: "admin", CAHash: c.ca.Hash()}
		}
		n := &fleettest.Node{Name: "n1", IgnoreIssued: true} // a confirmation would overwrite the reported CA
		join(t, c, n)
		enrol(t, c, "n2")
		testenv.Eventually(t, "connected", func() bool { return c.fleet.Connected("n1") })
		reportAuthority(n, old[:])
		testenv.Eventually(t, "the certificate's authority is reported", func() bool { return len(c.CARotation.Status().Pending) == 0 })
		_, err := c.CARotation.Finish(t.Context(), me())
		errorIs(t, err, access.ErrRotation)

		before := readAll(t, dir, JoinTokenFile, ControlTokenFile, AdminFile)
		status, err := c.CARotation.Rotate(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		hash := c.ca.Hash()
		if hash == old || status.Old == "" || status.Hash == status.Old || len(status.Pending) != 1 || len(status.Disconnected) != 1 {
			t.Errorf("the status is %+v", status)
		}
		for file, text := range readAll(t, dir, JoinTokenFile, ControlTokenFile, AdminFile) {
			if text == before[file] {
				t.Errorf("%s is still the old authority's", file)
			}
			if file != access.AdminFile && strings.Split(text, ".")[2] != strings.Split(before[file], ".")[2] {
				t.Errorf("%s holds another token", file)
			}
		}
		again, err := c.CARotation.Rotate(t.Context())
		if err != nil || again.Hash != status.Hash {
			t.Errorf("a second rotation: %+v, %v", again, err)
		}
		_, err = c.CARotation.Finish(t.Context(), me())
		errorIs(t, err, access.ErrRotation)
		if !strings.Contains(err.Error(), "n1") {
			t.Errorf("the error names no node: %v", err)
		}
		reportAuthority(n, hash[:])
		testenv.Eventually(t, "renewed", func() bool { return len(c.CARotation.Status().Pending) == 0 })
		_, err = c.CARotation.Finish(t.Context(), identity.Peer{Role: identity.RoleAdmin, Name: "admin", CAHash: old})
		errorIs(t, err, access.ErrRotation)
		if !strings.Contains(err.Error(), AdminFile) {
			t.Errorf("the error does not name the way out: %v", err)
		}
		status, err = c.CARotation.Finish(t.Context(), me())
		if err != nil || status.Old != "" || len(c.ca.Certificates()) != 1 {
			t.Errorf("%+v, %v", status, err)
		}
		if err := enrolWith(t, c, joinToken(t, c), "n3"); err != nil {
			t.Errorf("the token of the file: %v", err)
		}
		admin, err := identity.LoadContext(filepath.Join(dir, AdminFile))
		if err != nil || !c.ca.IsCurrent(admin) {
			t.Errorf("admin.yaml: %v", err)
		}
	})
}

func TestRotationWaitsForNodesToReconnectAfterAStart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, _ := New(optionsFor(dir))
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		peer := enrol(t, c, "n1")
		if _, err := c.CARotation.Rotate(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		n, o := &fleettest.Node{Name: "n1"}, optionsFor(dir)
		connected := make(chan struct{})
		var arm func()
		o.Now, arm = clockWithHook(func() {
			defer close(connected)
			n.Connect(serving(c, peer)) // it has not reported its CA yet
		})
		c = start(t, o)
		arm()
		_, err := c.CARotation.Finish(t.Context(), identity.Peer{Role: identity.RoleAdmin, Name: "admin", CAHash: c.ca.Hash()})
		<-connected
		defer n.Close()
		errorIs(t, err, access.ErrRotation)
		if err == nil || !strings.Contains(err.Error(), "n1") || len(c.ca.Certificates()) != 2 {
			t.Errorf("%d authorities, %v", len(c.ca.Certificates()), err)
		}
	})
}

func TestRotationContinuesAfterARestartWithAnOldIdentityFile(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, _ := New(optionsFor(dir))
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		old, err := c.ca.Issuers()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.CARotation.Rotate(t.Context()); err != nil {
			t.Fatal(err)
		}
		hash := c.ca.Hash()
		// Simulate a crash between writing the store and writing the files.
		if err := c.ca.Install(old); err != nil {
			t.Fatal(err)
		}
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		c = start(t, optionsFor(dir))
		if c.ca.Hash() != hash || len(c.ca.Certificates()) != 2 {
			t.Error("the store's authorities are not in use")
		}
	})
}

// Another control node started the rotation, so this one sees it only in the store.
func TestRotationByAnotherControlIsApplied(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		next, err := c.ca.NewIssuer(time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		own, err := c.ca.Issuers()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.store.SetCAs(t.Context(), []store.CA{store.CA(next), store.CA(own[0])}, nil); err != nil {
			t.Fatal(err)
		}
		want := identity.CertificateHash(next.Certificate)
		testenv.Eventually(t, "followed", func() bool { return c.ca.Hash() == want })
	})
}

func TestNodesReceiveTheIssuingCA(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		conn := fleettest.Open(serving(c, enrol(t, c, "n1")))
		t.Cleanup(conn.Break)
		conn.Send(fleettest.Hello("n1", nil))
		heard := func() []byte {
			t.Helper()
			for {
				m := conn.Receive()
				if m == nil {
					t.Fatal("the stream ended")
				}
				if a := m.GetAuthority(); a != nil {
					return a.GetSha256()
				}
			}
		}
		if hash := c.ca.Hash(); string(heard()) != string(hash[:]) {
			t.Error("the node received another authority")
		}
		if _, err := c.CARotation.Rotate(t.Context()); err != nil {
			t.Fatal(err)
		}
		if hash := c.ca.Hash(); string(heard()) != string(hash[:]) {
			t.Error("the node did not receive the new authority")
		}
	})
}

func TestAuditTrailHasRotationWithoutItsKey(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		ctx, _ := audit.Begin(context.WithoutCancel(t.Context()), "alice", "admin", "", "RotateAuthority")
		status, err := c.CARotation.Rotate(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if got := trail(t, c, "alice"); len(got) != 1 || got[0] != "RotateAuthority new authority "+status.Hash+": done" {
			t.Errorf("the trail holds %v", got)
		}
	})
}
