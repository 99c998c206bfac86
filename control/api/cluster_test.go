package api

import (
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestFollowerForwardsCallsToTheLeader(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		events, err := applyConfig(t, c3.operators(t), document(part("", sample))...)
		if err != nil || len(events) == 0 || events[len(events)-1].GetResult().GetRevision() != 1 {
			t.Fatalf("got %v, %v", events, err)
		}
		if n := c1.control.Status.Nodes().GetRevision(); n != 1 {
			t.Errorf("the leader is at revision %d", n)
		}
		testenv.Eventually(t, "c2 has it", func() bool { return c2.control.Status.Nodes().GetRevision() == 1 })
		status, err := c2.operators(t).GetStatus(deadline(t), &operatorv1.GetStatusRequest{})
		if err != nil || status.GetRevision() != 1 {
			t.Errorf("got %v, %v", status, err)
		}
		// The leader sees the original caller, not the control node that forwarded the call.
		_, entries := c1.control.Audit.Entries()
		last := entries[len(entries)-1]
		if last.Actor != "admin" || last.Method != "Apply" || last.Address == "" {
			t.Errorf("the trail ends with %+v", last)
		}
		_, err = operatorv1.NewOperatorClient(c3.user(t, identity.RoleViewer)).RemoveControl(deadline(t),
			&operatorv1.RemoveControlRequest{Name: "c2"})
		checkCode(t, err, codes.PermissionDenied, "has the role viewer")
	})
}

// A control node accepts 64 streams per connection.
func TestManyWatchersOfAFollowerDoNotBlockOtherCalls(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		_, c2, _ := newCluster(t)
		ctx := deadline(t)
		for range 70 {
			if _, err := watchEvents(t, ctx, c2.site, &operatorv1.WatchEventsRequest{Follow: true}).Recv(); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := c2.operators(t).GetStatus(ctx, &operatorv1.GetStatusRequest{}); err != nil {
			t.Error(err)
		}
		if _, err := applyConfig(t, c2.operators(t), document(part("", sample))...); err != nil {
			t.Error(err)
		}
	})
}

// A former leader sees only its own nodes.
func TestWatcherIsClosedOnLeaderChange(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		direct := watchEvents(t, deadline(t), c1.site, &operatorv1.WatchEventsRequest{Follow: true})
		forwarded := watchEvents(t, deadline(t), c2.site, &operatorv1.WatchEventsRequest{Follow: true})
		for _, stream := range []grpc.ServerStreamingClient[operatorv1.WatchEventsResponse]{direct, forwarded} {
			if _, err := stream.Recv(); err != nil {
				t.Fatal(err)
			}
		}
		if err := c1.control.HandOver(deadline(t)); err != nil {
			t.Fatal(err)
		}
		awaitLeader(t, c2, c3)
		for _, stream := range []grpc.ServerStreamingClient[operatorv1.WatchEventsResponse]{direct, forwarded} {
			_, err := gather(t, stream, nil)
			checkCode(t, err, codes.Unavailable, "not the leader")
		}
	})
}

func TestNodeEnrollsThroughAFollower(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		_, c2, _ := newCluster(t)
		conn := c2.node(t, "n1")
		stream, err := fleetv1.NewFleetClient(conn).Connect(deadline(t))
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "n1", BootId: "b"}}}); err != nil {
			t.Fatal(err)
		}
		m, err := stream.Recv()
		if err != nil || len(m.GetWelcome().GetControls()) != 3 || m.GetWelcome().GetControls()[0] != c2.address {
			t.Errorf("got %v, %v", m, err)
		}
	})
}

func TestControlsAreListedWithTheirRoles(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		testenv.Eventually(t, "all are there", func() bool {
			m, err := c3.operators(t).ListControls(deadline(t), &operatorv1.ListControlsRequest{})
			if err != nil {
				t.Fatal(err)
			}
			return len(m.GetControls()) == 3 && !slices.ContainsFunc(m.GetControls(), func(c *operatorv1.ControlSummary) bool {
				return !c.GetReachable() || !c.GetVoter() || (c.GetRole() == "leader") != (c.GetName() == "c1")
			})
		})
		local, err := c3.operators(t).ListControls(deadline(t), &operatorv1.ListControlsRequest{Local: true})
		if err != nil || len(local.GetControls()) != 3 || local.GetControls()[1].GetReachable() {
			t.Errorf("c3 itself lists %v, %v", local, err)
		}
		testenv.Eventually(t, "the admin context has all endpoints", func() bool {
			admin, err := identity.LoadContext(filepath.Join(c1.dir, control.AdminFile))
			if err != nil {
				t.Fatal(err)
			}
			return slices.Equal(admin.Endpoints, []string{c1.address, c2.address, c3.address})
		})
	})
}

func TestWithoutALeaderReadsWorkAndWritesFail(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		if _, err := applyConfig(t, c1.operators(t), document(part("", sample))...); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "c3 has it", func() bool { return c3.control.Status.Nodes().GetRevision() == 1 })
		c2.stop() // before the leader, or it could elect c3
		c1.stop()
		status, err := c3.operators(t).GetStatus(deadline(t), &operatorv1.GetStatusRequest{})
		if err != nil || status.GetRevision() != 1 {
			t.Errorf("got %v, %v", status, err)
		}
		_, err = applyConfig(t, c3.operators(t), document(part("", sample))...)
		checkCode(t, err, codes.FailedPrecondition, "no leader: too few control nodes")
	})
}

func TestForwardedCallOutlastsALostLease(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		c2 := newMember(t, "c2", c1)
		unblock := c1.network.Block(c1.host, c2.raft)
		testenv.Eventually(t, "c1 loses its lease", func() bool { return !c1.control.Leadership.IsLeader() })
		unblock()
		// c2 usually still takes c1 for the leader.
		request := &operatorv1.CreateTokenRequest{Kind: operatorv1.TokenKind_TOKEN_KIND_CONTROL}
		if _, err := operatorv1.NewAccessClient(c2.operator(t)).CreateToken(deadline(t), request); err != nil {
			t.Fatal(err)
		}
	})
}

func TestOnlyControlsMayForwardCalls(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		admin, err := json.Marshal(identity.Peer{Role: identity.RoleAdmin, Name: "admin", Expires: time.Now().Add(time.Hour)})
		if err != nil {
			t.Fatal(err)
		}
		forged := metadata.AppendToOutgoingContext(deadline(t), callerHeader, base64.StdEncoding.EncodeToString(admin),
			addressHeader, "10.0.0.1:1")
		_, err = operatorv1.NewAccessClient(s.user(t, identity.RoleViewer)).ListTokens(forged, &operatorv1.ListTokensRequest{})
		checkCode(t, err, codes.PermissionDenied, "has the role viewer")
		own, err := s.tls.GetCertificate(nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := operatorv1.NewAccessClient(s.as(t, *own)).ListTokens(forged, &operatorv1.ListTokensRequest{}); err != nil {
			t.Errorf("a control that speaks for an admin: %v", err)
		}
		anonymous := metadata.AppendToOutgoingContext(deadline(t), addressHeader, "10.0.0.1:1")
		_, err = operatorv1.NewAccessClient(s.as(t, *own)).ListTokens(anonymous, &operatorv1.ListTokensRequest{})
		checkCode(t, err, codes.Unauthenticated, "a client certificate from this cluster is required")
		garbled := metadata.AppendToOutgoingContext(deadline(t), callerHeader, "x", addressHeader, "10.0.0.1:1")
		_, err = operatorv1.NewAccessClient(s.as(t, *own)).ListTokens(garbled, &operatorv1.ListTokensRequest{})
		checkCode(t, err, codes.Unauthenticated, "malformed caller metadata")
	})
}

func TestLogRequiresTheCertificateOfAControl(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		newMember(t, "c2", c1)
		for name, config := range map[string]*tls.Config{
			"an admin": c1.admin(t), "no certificate": {InsecureSkipVerify: true, MinVersion: tls.VersionTLS13},
		} {
			conn, err := c1.network.dialTLS(t, c1.raft, config)
			if err == nil {
				_, err = conn.Read(make([]byte, 1)) // in TLS 1.3, the client sees the rejection only on its first read
				conn.Close()
			}
			if err == nil || !strings.Contains(err.Error(), "tls: ") {
				t.Errorf("%s: got %v", name, err)
			}
		}
	})
}

func TestSingleRemainingControlServesItsNodes(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		if _, err := applyConfig(t, c1.operators(t), document(part("", sample))...); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "c3 has it", func() bool { return c3.control.Status.Nodes().GetRevision() == 1 })
		for _, m := range []*member{c3, c1, c2} {
			m.stop()
		}
		again, err := startMemberIn(t, c3.dir, "c3", nil, "")
		if err != nil {
			t.Fatal(err)
		}
		if n := again.control.Status.Nodes().GetRevision(); n != 1 {
			t.Errorf("it is at revision %d", n)
		}
		if again.control.Leadership.IsLeader() || again.control.Leadership.Leader() != "" {
			t.Error("there is a leader")
		}
	})
}

func TestControlsThatHaveAllMovedFindEachOther(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		if _, err := applyConfig(t, c1.operators(t), document(part("", sample))...); err != nil {
			t.Fatal(err)
		}
		for _, m := range []*member{c3, c2, c1} {
			m.stop()
		}
		var mu sync.Mutex
		var seen []replication.Member
		gossip := func(o *control.Options) {
			o.Controls = func() []replication.Member {
				mu.Lock()
				defer mu.Unlock()
				return slices.Clone(seen)
			}
		}
		var moved [3]*member
		var starts sync.WaitGroup
		for i, old := range []*member{c1, c2, c3} {
			starts.Go(func() {
				m, err := startMemberIn(t, old.dir, old.name, nil, "", gossip)
				if err != nil {
					t.Error(err)
					return
				}
				mu.Lock()
				defer mu.Unlock()
				seen = append(seen, replication.Member{Name: m.name, Endpoint: m.address, State: "alive"})
				moved[i] = m
			})
		}
		starts.Wait()
		if t.Failed() {
			return
		}
		testenv.Eventually(t, "all are connected at their new addresses", func() bool {
			list, err := moved[0].operators(t).ListControls(deadline(t), &operatorv1.ListControlsRequest{})
			return err == nil && !slices.ContainsFunc(list.GetControls(), func(c *operatorv1.ControlSummary) bool {
				return !slices.ContainsFunc(moved[:], func(m *member) bool { return m.address == c.GetAddress() }) || !c.GetReachable()
			})
		})
		if _, err := applyConfig(t, moved[1].operators(t), document(part("", sample))...); err != nil {
			t.Error(err)
		}
	})
}

func TestStopClosesConnectionsToOtherLogs(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, _, _ := newCluster(t)
		if len(c1.network.Dialed(c1.host)) == 0 {
			t.Fatal("the leader has no connections")
		}
		c1.stop()
		if open := c1.network.Dialed(c1.host); len(open) > 0 {
			t.Errorf("connections to %q are open, want none", open)
		}
	})
}

func FuzzOriginalCaller(f *testing.F) {
	f.Add(base64.StdEncoding.EncodeToString([]byte(`{"Role":6,"Name":"admin"}`)), "10.0.0.1:1")
	f.Add("e30=", "")
	f.Fuzz(func(t *testing.T, who, address string) {
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(callerHeader, who, addressHeader, address))
		peer, err := originalCaller(withOrigin(ctx), identity.Peer{Role: identity.RoleControl, Name: "c1"})
		if err == nil && peer.Role == identity.RoleControl {
			t.Fatalf("a control speaks for the control %v", peer)
		}
	})
}

func TestWithoutALeaderAnUnknownNodeIsNotRefusedAsRevoked(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		conn, _, request := c3.enrolled(t, "n1")
		testenv.Eventually(t, "c3 lists n1", func() bool { return len(c3.control.Status.Nodes().GetNodes()) == 1 })
		if _, err := operatorv1.NewAccessClient(c1.operator(t)).RevokeNode(deadline(t), &operatorv1.RevokeNodeRequest{Name: "n1"}); err != nil {
			t.Fatal(err)
		}
		_, err := fleetv1.NewFleetClient(conn).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: request})
		checkCode(t, err, codes.PermissionDenied, "was revoked")
		// The leader has responded; a follower applies the write a moment later.
		testenv.Eventually(t, "c3 no longer lists n1", func() bool { return len(c3.control.Status.Nodes().GetNodes()) == 0 })
		c1.stop()
		c2.stop()
		// It may remain the leader briefly, until it notices that the others are gone.
		testenv.Eventually(t, "c3 has no leader", func() bool {
			_, err = fleetv1.NewFleetClient(conn).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: request})
			return status.Code(err) != codes.PermissionDenied
		})
		// Like a node whose enrollment this control node has not applied yet.
		checkCode(t, err, codes.Unavailable, "cannot verify the node's registration")
	})
}

// Right after the election, the new leader is not yet connected to the other follower.
func TestRunningControlIsNotReplacedRightAfterAnElection(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		if err := c1.control.HandOver(deadline(t)); err != nil {
			t.Fatal(err)
		}
		leader := awaitLeader(t, c2, c3)
		for _, m := range []*member{c1, c2, c3} {
			_, err := leader.control.Membership.Remove(deadline(t), m.name)
			if !errors.Is(err, replication.ErrControlRunning) {
				t.Errorf("removing %s: %v", m.name, err)
			}
		}
	})
}
