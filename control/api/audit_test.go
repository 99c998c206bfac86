package api

import (
	"errors"
	"io"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Viewers cannot change anything. Every other operator method is audited, unless it is listed here as read-only.
func TestMethodsThatViewersCannotCallAreAudited(t *testing.T) {
	readOnly := map[string]bool{
		operatorv1.Access_ListTokens_FullMethodName:    true,
		operatorv1.Access_ListContexts_FullMethodName:  true,
		operatorv1.Access_ListAudit_FullMethodName:     true,
		operatorv1.Access_GetAuthority_FullMethodName:  true,
		operatorv1.Access_GetReleaseKey_FullMethodName: true,
		operatorv1.Access_GetSealKey_FullMethodName:    true,
		operatorv1.Access_GetGossipKey_FullMethodName:  true,
	}
	for name, row := range rpcs {
		if !strings.HasPrefix(name, "/pyserve.operator.") {
			continue
		}
		if got, want := row.is(audited), row.role != identity.RoleViewer && !readOnly[name]; got != want {
			t.Errorf("%s is audited: got %t, want %t", name, got, want)
		}
	}
}

// entries fetches the audit trail over gRPC and verifies it.
func (s *site) entries(t *testing.T) []*operatorv1.AuditEntry {
	t.Helper()
	stream, err := operatorv1.NewAccessClient(s.operator(t)).ListAudit(deadline(t), &operatorv1.ListAuditRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var all []*operatorv1.AuditEntry
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, m.GetEntries()...)
	}
	if anchor, entries := s.control.Audit.Entries(); audit.Verify(anchor, entries) != nil || len(entries) != len(all) {
		t.Fatalf("%d of %d entries", len(all), len(entries))
	}
	return all
}

// last returns an actor's most recent entry.
func (s *site) last(t *testing.T, actor string) *operatorv1.AuditEntry {
	t.Helper()
	var found *operatorv1.AuditEntry
	for _, e := range s.entries(t) {
		if e.GetActor() == actor {
			found = e
		}
	}
	return found
}

func TestAuditTrailHasCalls(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		c := operatorv1.NewAccessClient(s.operator(t))
		made, err := c.CreateToken(deadline(t), &operatorv1.CreateTokenRequest{Kind: operatorv1.TokenKind_TOKEN_KIND_JOIN, Uses: 2})
		if err != nil {
			t.Fatal(err)
		}
		e := s.last(t, "admin")
		if _, serial := (&audit.Entry{What: e.GetWhat()}).Certificate(); serial != identity.Serial(s.admin(t).Certificates[0].Leaf) {
			t.Errorf("the entry has the certificate %q", serial)
		}
		if e.GetMethod() != "CreateToken" || e.GetRole() != "admin" || !strings.HasPrefix(e.GetAddress(), "10.1.0.1:") ||
			e.GetOutcome() != "done" ||
			!strings.Contains(e.GetWhat(), made.GetSummary().GetId()) || !strings.Contains(e.GetWhat(), "2 uses") {
			t.Errorf("the entry is %v", e)
		}
		secret := strings.Split(made.GetToken(), ".")[2]
		for _, e := range s.entries(t) {
			if strings.Contains(e.String(), secret) {
				t.Errorf("an entry holds the secret: %v", e)
			}
		}
		if _, err := c.RevokeToken(deadline(t), &operatorv1.RevokeTokenRequest{Id: "nothing"}); err == nil {
			t.Fatal("revoked nothing")
		}
		if e := s.last(t, "admin"); e.GetMethod() != "RevokeToken" ||
			!strings.Contains(e.GetOutcome(), "no such token") || !strings.Contains(e.GetWhat(), "nothing") {
			t.Errorf("the entry is %v", e)
		}
		s.user(t, identity.RoleViewer)
		if e := s.last(t, "admin"); e.GetMethod() != "CreateContext" || !strings.Contains(e.GetWhat(), "context a-viewer, role viewer") {
			t.Errorf("the entry is %v", e)
		}
		s.node(t, "n1")
		if e := s.last(t, "n1"); e.GetMethod() != "Enroll" || e.GetRole() != "node" ||
			!strings.HasPrefix(e.GetWhat(), "token ") || e.GetOutcome() != "done" {
			t.Errorf("the entry is %v", e)
		}
		applied := func(document string, o *operatorv1.ApplyOptions) {
			t.Helper()
			stream, err := operatorv1.NewOperatorClient(s.operator(t)).Apply(deadline(t))
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range []*operatorv1.ApplyRequest{
				{Message: &operatorv1.ApplyRequest_Options{Options: o}}, {Message: &operatorv1.ApplyRequest_Part{Part: part("", document)}},
			} {
				if err := stream.Send(m); err != nil {
					t.Fatal(err)
				}
			}
			if err := stream.CloseSend(); err != nil {
				t.Fatal(err)
			}
			for {
				if _, err := stream.Recv(); errors.Is(err, io.EOF) {
					return
				} else if err != nil {
					t.Fatal(err)
				}
			}
		}
		const document = "server: {reverse_proxy: [{path: /, host: 127.0.0.1, port: 9}]}"
		before := len(s.entries(t))
		applied(document, &operatorv1.ApplyOptions{DryRun: true})
		if n := len(s.entries(t)); n != before {
			t.Errorf("a dry run is in the trail: %d entries", n-before)
		}
		// The second apply creates no revision; n1 is registered but not connected.
		for _, want := range []string{"done", "unchanged"} {
			applied(document, &operatorv1.ApplyOptions{})
			if e := s.last(t, "admin"); e.GetMethod() != "Apply" || e.GetOutcome() != want {
				t.Errorf("the entry is %v", e)
			}
		}
		what, _ := (&audit.Entry{What: s.entries(t)[before].GetWhat()}).Certificate()
		if !strings.HasPrefix(what, "revision 1, digest ") || len(what) != len("revision 1, digest ")+64 {
			t.Errorf("the entry is about %q", what)
		}
		applied("server: nonsense", &operatorv1.ApplyOptions{})
		if e := s.last(t, "admin"); e.GetOutcome() != "refused: the config has errors" {
			t.Errorf("the entry is %v", e)
		}
	})
}

func TestDeniedCallsAreAuditedButBounded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		viewer := operatorv1.NewAccessClient(s.user(t, identity.RoleViewer))
		_, err := viewer.RevokeNode(deadline(t), &operatorv1.RevokeNodeRequest{Name: "n1"})
		checkCode(t, err, codes.PermissionDenied, "needs the role admin")
		if e := s.last(t, "a-viewer"); e.GetMethod() != "RevokeNode" || e.GetRole() != "viewer" ||
			e.GetOutcome() != "a-viewer has the role viewer, but this command needs the role admin" {
			t.Errorf("the entry is %v", e)
		}
		if _, err := viewer.ListTokens(deadline(t), &operatorv1.ListTokensRequest{}); err == nil {
			t.Fatal("a viewer lists tokens")
		}
		if e := s.last(t, "a-viewer"); e.GetMethod() != "ListTokens" || !strings.Contains(e.GetOutcome(), "needs the role admin") {
			t.Errorf("the entry of a call that only reads is %v", e)
		}
		before := len(s.entries(t))
		anonymous := s.as(t)
		for range 30 {
			if _, err := operatorv1.NewAccessClient(anonymous).CreateToken(deadline(t), &operatorv1.CreateTokenRequest{}); err == nil {
				t.Fatal("the call was accepted")
			}
			if _, err := fleetv1.NewEnrollmentClient(anonymous).Enroll(deadline(t), &fleetv1.EnrollRequest{Name: "x", Token: "y"}); err == nil {
				t.Fatal("the call was accepted")
			}
		}
		all := s.entries(t)
		if n := len(all) - before; n != 10 {
			t.Errorf("unknown callers left %d entries", n)
		}
		if e := all[before]; e.GetMethod() != "CreateToken" || e.GetActor() != "" ||
			!strings.HasPrefix(e.GetAddress(), "10.1.0.1:") ||
			!strings.Contains(e.GetOutcome(), "a client certificate from this cluster is required") {
			t.Errorf("a call without a certificate is %v", e)
		}
		if e := all[before+1]; e.GetMethod() != "Enroll" || !strings.Contains(e.GetWhat(), `node "x"`) ||
			!strings.Contains(e.GetOutcome(), "token") {
			t.Errorf("an enrolment without a valid token is %v", e)
		}
		before = len(all)
		for range 100 {
			viewer.RevokeNode(deadline(t), &operatorv1.RevokeNodeRequest{Name: "n1"})
		}
		if after := len(s.entries(t)); after > before+10 {
			t.Errorf("one caller left %d entries", after-before)
		}
	})
}
