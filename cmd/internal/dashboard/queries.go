package dashboard

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// query loads data that only one page needs.
type query func(context.Context, *session, url.Values) (any, error)

func (d *Dashboard) query(q query) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
		defer cancel()
		connecting, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		var s *session
		var value any
		err := errDisconnected
		if d.hub.await(connecting, func() bool { s = d.hub.session; return s != nil }) {
			value, err = q(ctx, s, r.URL.Query())
		}
		switch {
		case status.Code(err) == codes.InvalidArgument:
			http.Error(w, client.RPCError(err).Error(), http.StatusBadRequest)
		case err != nil:
			http.Error(w, client.RPCError(err).Error(), http.StatusBadGateway)
		default:
			w.Header().Set("Content-Type", "application/json")
			w.Write(encode(value))
		}
	}
}

func queryHistory(ctx context.Context, s *session, v url.Values) (any, error) {
	request := &operatorv1.GetTrafficHistoryRequest{Day: v.Has("day")}
	switch {
	case v.Has("node"):
		request.Subject = &operatorv1.GetTrafficHistoryRequest_Node{Node: v.Get("node")}
	case v.Has("route"):
		request.Subject = &operatorv1.GetTrafficHistoryRequest_Route{Route: v.Get("route")}
	case v.Has("backend"):
		request.Subject = &operatorv1.GetTrafficHistoryRequest_Backend{Backend: v.Get("backend")}
	}
	m, err := s.GetTrafficHistory(ctx, request)
	if status.Code(err) == codes.Unimplemented {
		m, err = s.fallback.History(time.Now(), request), nil
	}
	return message{m}, err
}

func queryPolicies(ctx context.Context, s *session, v url.Values) (any, error) {
	m, err := s.GetRoutePolicies(ctx, &operatorv1.GetRoutePoliciesRequest{Route: v.Get("route")})
	if status.Code(err) == codes.Unimplemented {
		return nil, errors.New("policies require a control node of version 0.3.0 or later")
	}
	if s.hub.options.Restricted {
		for i, line := range m.GetPolicies() {
			m.Policies[i], _, _ = strings.Cut(line, ": ")
		}
	}
	return message{m}, err
}

// queryChanges returns the diff between the revisions "from" and "to".
func queryChanges(ctx context.Context, s *session, v url.Values) (any, error) {
	from, errFrom := strconv.ParseUint(v.Get("from"), 10, 64)
	to, errTo := strconv.ParseUint(v.Get("to"), 10, 64)
	if errFrom != nil || errTo != nil {
		return nil, status.Error(codes.InvalidArgument, `parameters "from" and "to" must be revision numbers`)
	}
	m, err := s.DiffRevisions(ctx, &operatorv1.DiffRevisionsRequest{From: from, To: to})
	changes := []report.Change{}
	for _, c := range m.GetChanges()[:min(len(m.GetChanges()), report.MaxListedChanges)] {
		changes = append(changes, report.ChangeOf(c))
	}
	return map[string]any{"changes": changes, "more": len(m.GetChanges()) - len(changes)}, err
}

func queryExplain(ctx context.Context, s *session, v url.Values) (any, error) {
	m, err := s.Explain(ctx, &operatorv1.ExplainRequest{Method: cmp.Or(v.Get("method"), http.MethodGet), Url: v.Get("url")})
	return message{m}, err
}
