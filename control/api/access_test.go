package api

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestTokensOverTheWire(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		c := operatorv1.NewAccessClient(s.operator(t))
		made, err := c.CreateToken(deadline(t), &operatorv1.CreateTokenRequest{
			Kind: operatorv1.TokenKind_TOKEN_KIND_JOIN, Ttl: durationpb.New(time.Hour), Uses: 3, NodePattern: "edge-*",
		})
		if err != nil {
			t.Fatal(err)
		}
		id := made.GetSummary().GetId()
		secret := strings.Split(made.GetToken(), ".")[2]
		list, err := c.ListTokens(deadline(t), &operatorv1.ListTokensRequest{})
		if err != nil || strings.Contains(list.String(), secret) {
			t.Fatalf("the list is %v, %v", list, err)
		}
		found := false
		for _, row := range list.GetTokens() {
			if row.GetId() != id {
				continue
			}
			found = row.GetAuthor() == "admin" && row.GetMaxUses() == 3 && row.GetUses() == 0 &&
				row.GetNodePattern() == "edge-*" && row.GetValid() &&
				row.GetExpires().AsTime().Sub(row.GetCreated().AsTime()) == time.Hour && row.GetKind() == operatorv1.TokenKind_TOKEN_KIND_JOIN
		}
		if !found || len(list.GetTokens()) != 3 {
			t.Errorf("the list is %v", list)
		}
		if m, err := c.RevokeToken(deadline(t), &operatorv1.RevokeTokenRequest{Id: id}); err != nil ||
			m.GetFile() != "" || m.GetSummary().GetId() != id {
			t.Errorf("revoked: %v, %v", m, err)
		}
		_, err = c.RevokeToken(deadline(t), &operatorv1.RevokeTokenRequest{Id: id})
		checkCode(t, err, codes.NotFound, "no such token")
		for what, request := range map[string]*operatorv1.CreateTokenRequest{
			"no kind":         {},
			"a negative time": {Kind: operatorv1.TokenKind_TOKEN_KIND_JOIN, Ttl: durationpb.New(-time.Second)},
			"a bad pattern":   {Kind: operatorv1.TokenKind_TOKEN_KIND_JOIN, NodePattern: "[a"},
		} {
			_, err := c.CreateToken(deadline(t), request)
			if checkCode(t, err, codes.InvalidArgument, ""); err == nil {
				t.Errorf("%s was accepted", what)
			}
		}
	})
}

func TestContextIsIssuedForTheCallersKey(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		c := operatorv1.NewAccessClient(s.operator(t))
		request, err := identity.NewContextRequest()
		if err != nil {
			t.Fatal(err)
		}
		m, err := c.CreateContext(deadline(t), &operatorv1.CreateContextRequest{
			Name: "bob", Role: "viewer", CertificateRequest: request.DER, Ttl: durationpb.New(time.Hour),
		})
		if err != nil {
			t.Fatal(err)
		}
		if left := time.Until(m.GetExpires().AsTime()); left > time.Hour || left < 50*time.Minute {
			t.Errorf("it is good for %s", left)
		}
		if len(m.GetEndpoints()) != 1 || m.GetEndpoints()[0] != s.address {
			t.Errorf("the endpoints are %v", m.GetEndpoints())
		}
		for what, bad := range map[string]*operatorv1.CreateContextRequest{
			"a machine's role": {Name: "bob", Role: "node", CertificateRequest: request.DER},
			"no role":          {Name: "bob", CertificateRequest: request.DER},
			"no name":          {Role: "viewer", CertificateRequest: request.DER},
			"a path":           {Name: "../bob", Role: "viewer", CertificateRequest: request.DER},
			"no request":       {Name: "bob", Role: "viewer"},
			"ten years":        {Name: "bob", Role: "viewer", CertificateRequest: request.DER, Ttl: durationpb.New(10 * 365 * 24 * time.Hour)},
		} {
			_, err := c.CreateContext(deadline(t), bad)
			if checkCode(t, err, codes.InvalidArgument, ""); err == nil {
				t.Errorf("%s was accepted", what)
			}
		}
	})
}

// readToEnd drains a stream and returns the final error.
func readToEnd(stream grpc.BidiStreamingClient[fleetv1.FromNode, fleetv1.ToNode]) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
	}
}

func TestRevokedNodeLosesItsStreamAndAccess(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		c := operatorv1.NewAccessClient(s.operator(t))
		_, err := c.RevokeNode(deadline(t), &operatorv1.RevokeNodeRequest{Name: "n1"})
		checkCode(t, err, codes.NotFound, "node is not registered")

		node := fleetv1.NewFleetClient(s.node(t, "n1"))
		stream, err := node.Connect(deadline(t))
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "n1"}}}); err != nil {
			t.Fatal(err)
		}
		if _, err := stream.Recv(); err != nil {
			t.Fatal(err)
		}
		m, err := c.RevokeNode(deadline(t), &operatorv1.RevokeNodeRequest{Name: "n1"})
		if err != nil || !m.GetConnected() {
			t.Fatalf("got %v, %v", m, err)
		}
		checkCode(t, readToEnd(stream), codes.PermissionDenied, "revoked")
		_, err = node.Renew(deadline(t), &fleetv1.RenewRequest{})
		checkCode(t, err, codes.PermissionDenied, "revoked")
		again, err := node.Connect(deadline(t))
		if err != nil {
			t.Fatal(err)
		}
		_, err = again.Recv()
		checkCode(t, err, codes.PermissionDenied, "revoked")
		if status := s.control.Status.Nodes(); len(status.GetNodes()) != 0 {
			t.Errorf("status shows %v", status)
		}
		s.node(t, "n1") // the name can be reused
	})
}

// issue creates a context as the administrator and returns a function that connects with it.
func (s *site) issue(t *testing.T, name string, role identity.Role) func(*site) *grpc.ClientConn {
	t.Helper()
	request, err := identity.NewContextRequest()
	if err != nil {
		t.Fatal(err)
	}
	m, err := operatorv1.NewAccessClient(s.operator(t)).CreateContext(deadline(t), &operatorv1.CreateContextRequest{
		Name: name, Role: role.String(), CertificateRequest: request.DER,
	})
	if err != nil {
		t.Fatal(err)
	}
	made, err := request.Context(m.GetCluster(), m.GetEndpoints(), m.GetCertificate(), m.GetCaCertificates())
	if err != nil {
		t.Fatal(err)
	}
	config, err := made.ClientTLS()
	if err != nil {
		t.Fatal(err)
	}
	return func(at *site) *grpc.ClientConn { return at.dial(t, credentials.NewTLS(config)) }
}

func revoke(t *testing.T, s *site, name string) *operatorv1.RevokeContextResponse {
	t.Helper()
	m, err := operatorv1.NewAccessClient(s.operator(t)).RevokeContext(deadline(t), &operatorv1.RevokeContextRequest{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func listControls(t *testing.T, conn *grpc.ClientConn) error {
	t.Helper()
	_, err := operatorv1.NewOperatorClient(conn).ListControls(deadline(t), &operatorv1.ListControlsRequest{Local: true})
	return err
}

func TestRevokedContextIsRefusedByEveryControlAndItsStreamsEnd(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		alice, bob := c1.issue(t, "alice", identity.RoleViewer), c1.issue(t, "bob", identity.RoleViewer)
		var watches []operatorv1.Operator_WatchStatusClient
		members := []*member{c1, c2, c3}
		for _, m := range members {
			watch, err := operatorv1.NewOperatorClient(alice(m.site)).WatchStatus(deadline(t), &operatorv1.GetStatusRequest{})
			if err == nil {
				_, err = watch.Recv()
			}
			if err != nil {
				t.Fatal(err)
			}
			watches = append(watches, watch)
		}
		if m := revoke(t, c2.site, "alice"); len(m.GetRevoked()) != 1 || m.GetRevoked()[0].GetName() != "alice" {
			t.Errorf("revoked are %v", m.GetRevoked())
		}
		for _, watch := range watches {
			var err error
			for err == nil {
				_, err = watch.Recv()
			}
			checkCode(t, err, codes.Unauthenticated, "alice: context was revoked")
		}
		for _, m := range members {
			conn := alice(m.site)
			testenv.Eventually(t, m.name+" refuses the context", func() bool {
				return status.Code(listControls(t, conn)) == codes.Unauthenticated
			})
			if err := listControls(t, bob(m.site)); err != nil {
				t.Errorf("bob at %s: %v", m.name, err)
			}
		}
		again := c1.issue(t, "alice", identity.RoleViewer)
		for _, m := range members {
			if err := listControls(t, again(m.site)); err != nil {
				t.Errorf("another context of alice at %s: %v", m.name, err)
			}
		}
	})
}

func TestListContextsAndRevokeAnUnknownOne(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		s.issue(t, "alice", identity.RoleEditor)
		s.issue(t, "alice", identity.RoleViewer)
		access := operatorv1.NewAccessClient(s.operator(t))
		list := func() []*operatorv1.ContextSummary {
			m, err := access.ListContexts(deadline(t), &operatorv1.ListContextsRequest{})
			if err != nil {
				t.Fatal(err)
			}
			return m.GetContexts()
		}
		testenv.Eventually(t, "control's own context is listed", func() bool { return len(list()) == 3 })
		if got := list(); got[0].GetName() != "admin" || got[0].GetAuthor() != "control c1" || got[0].GetRole() != "admin" ||
			got[1].GetName() != "alice" || got[1].GetAuthor() != "admin" || got[2].GetName() != "alice" ||
			got[1].GetRole() == got[2].GetRole() {
			t.Errorf("listed are %v", got)
		}
		if m := revoke(t, s, "alice"); len(m.GetRevoked()) != 2 {
			t.Errorf("revoked are %v", m.GetRevoked())
		}
		if m := revoke(t, s, "alice"); len(m.GetRevoked()) != 0 {
			t.Errorf("revoked again are %v", m.GetRevoked())
		}
		if got := list(); got[0].GetRevoked() || !got[1].GetRevoked() || !got[2].GetRevoked() {
			t.Errorf("listed are %v", got)
		}
		s.issue(t, "alice", identity.RoleViewer)
		if got := list(); len(got) != 4 || got[3].GetRevoked() {
			t.Errorf("listed are %v; the last was made after it was revoked", got)
		}
		if m, err := access.RevokeContext(deadline(t), &operatorv1.RevokeContextRequest{Name: "alicia"}); !m.GetUnknown() {
			t.Errorf("revoke an unknown name: got %v, %v, want unknown: true", m, err)
		}
		_, err := access.RevokeContext(deadline(t), &operatorv1.RevokeContextRequest{Name: "alice smith"})
		checkCode(t, err, codes.InvalidArgument, "may contain only")
	})
}

// A control node replaces the revoked context in its data directory, so copies become invalid but the
// operator is not locked out.
func TestControlReplacesItsRevokedAdminContext(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		before := s.dial(t, credentials.NewTLS(s.admin(t)))
		access := operatorv1.NewAccessClient(before)
		testenv.Eventually(t, "it is listed", func() bool {
			m, err := access.ListContexts(deadline(t), &operatorv1.ListContextsRequest{})
			return err == nil && len(m.GetContexts()) == 1
		})
		old, err := identity.LoadContext(filepath.Join(s.dir, control.AdminFile))
		if err != nil {
			t.Fatal(err)
		}
		revoke(t, s, "admin")
		checkCode(t, listControls(t, before), codes.Unauthenticated, "context was revoked")
		testenv.Eventually(t, "the context is replaced", func() bool {
			made, err := identity.LoadContext(filepath.Join(s.dir, control.AdminFile))
			return err == nil && made.Certificate != old.Certificate
		})
		if err := listControls(t, s.operator(t)); err != nil {
			t.Error(err)
		}
	})
}

func TestCallerRevokedDuringAnUploadChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		mallory := operatorv1.NewOperatorClient(s.issue(t, "mallory", identity.RoleEditor)(s))
		stream, err := mallory.Apply(deadline(t))
		if err != nil {
			t.Fatal(err)
		}
		requests := document(part("", sample))
		if err := stream.Send(requests[0]); err != nil {
			t.Fatal(err)
		}
		if err := listControls(t, s.issue(t, "x", identity.RoleViewer)(s)); err != nil { // by now the call has most likely started
			t.Fatal(err)
		}
		revoke(t, s, "mallory")
		for _, m := range requests[1:] {
			stream.Send(m)
		}
		stream.CloseSend()
		for err == nil {
			_, err = stream.Recv()
		}
		checkCode(t, err, codes.Unauthenticated, "context was revoked")
		if n := s.control.Status.Nodes().GetRevision(); n != 0 {
			t.Errorf("control is at revision %d", n)
		}
	})
}

func TestListContextsMarksContextsOfReplacedCA(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		s.issue(t, "alice", identity.RoleViewer) // in the same second as the start of the rotation
		states := func() (ends, refused []string) {
			m, err := operatorv1.NewAccessClient(s.operator(t)).ListContexts(deadline(t), &operatorv1.ListContextsRequest{})
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range m.GetContexts() {
				if c.GetEndsWithRotation() {
					ends = append(ends, c.GetName())
				}
				if c.GetRefused() {
					refused = append(refused, c.GetName())
				}
			}
			return ends, refused
		}
		if _, err := operatorv1.NewAccessClient(s.operator(t)).RotateAuthority(deadline(t), &operatorv1.RotateAuthorityRequest{}); err != nil {
			t.Fatal(err)
		}
		s.issue(t, "bob", identity.RoleViewer)
		if ends, refused := states(); !slices.Contains(ends, "alice") || slices.Contains(ends, "bob") || len(refused) > 0 {
			t.Errorf("during the rotation: %q end, %q are refused", ends, refused)
		}
		if _, err := operatorv1.NewAccessClient(s.operator(t)).FinishRotation(deadline(t), &operatorv1.FinishRotationRequest{}); err != nil {
			t.Fatal(err)
		}
		if ends, refused := states(); !slices.Contains(refused, "alice") || slices.Contains(refused, "bob") || len(ends) > 0 {
			t.Errorf("afterwards: %q end, %q are refused", ends, refused)
		}
	})
}
