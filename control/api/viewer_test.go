package api

import (
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/control"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestViewerReadsButCannotChange(t *testing.T) {
	s := newSite(t)
	document := control.Document{
		Data:  []byte("server: {reverse_proxy: [{path: /a, port: 1, request_headers: {set: {X-Key: {file: key}}}}]}\n"),
		Files: map[string][]byte{"key": []byte("s3cret-value")},
	}
	if _, err := s.control.Rollouts.Apply(t.Context(), "admin", document, nil, func(*operatorv1.ApplyEvent) {}); err != nil {
		t.Fatal(err)
	}
	conn, stop, err := NewViewer(s.control, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	viewer := operatorv1.NewOperatorClient(conn)

	m, err := viewer.GetRoutePolicies(deadline(t), &operatorv1.GetRoutePoliciesRequest{Route: "/a"})
	if got := strings.Join(m.GetPolicies(), "\n"); !strings.Contains(got, "X-Key") || strings.Contains(got, "s3cret") {
		t.Errorf("policies: got %q, %v, want X-Key without its value", got, err)
	}
	_, err = viewer.GetRoutePolicies(deadline(t), &operatorv1.GetRoutePoliciesRequest{Route: "/b"})
	if status.Code(err) != codes.NotFound {
		t.Errorf("policies of an unknown route: got %v, want NotFound", err)
	}
	_, err = viewer.EndMaintenance(deadline(t), &operatorv1.EndMaintenanceRequest{Route: "/a"})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("EndMaintenance: got %v, want PermissionDenied", err)
	}
}
