package status

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// explainTimeout is the timeout for a node's result. Nodes respond immediately unless they are compiling
	// a bundle.
	explainTimeout = 15 * time.Second
	// maxRequestHead is the maximum request header size that nodes accept, in bytes.
	maxRequestHead = 64 << 10
	// maxBackendAddress is an upper bound on the length of host:port, in bytes.
	maxBackendAddress = 300
)

// Queries asks nodes to explain request routing and backend health using their live generation.
type Queries struct {
	fleet     *fleet.Fleet
	revisions *apply.Revisions
	commands  nodes.Commands
	waves     *waves.Tracker
}

// NewQueries returns a Queries.
func NewQueries(f *fleet.Fleet, c nodes.Commands, r *apply.Revisions, w *waves.Tracker) *Queries {
	return &Queries{fleet: f, commands: c, revisions: r, waves: w}
}

// Explain returns how a node would handle a request. It asks a node, which runs the real request path,
// because a second implementation in the control plane would eventually diverge.
func (q *Queries) Explain(ctx context.Context, m *operatorv1.ExplainRequest) (*operatorv1.ExplainResponse, error) {
	command, err := explainCommand(m)
	if err != nil {
		return nil, err
	}
	name, result, err := q.send(ctx, m.GetNode(), command)
	if err != nil {
		return nil, err
	}
	response := explainResponse(name, result)
	if r := q.waves.Running(); r.GetWave() > 0 {
		response.Reason = joinNotes(response.Reason,
			fmt.Sprintf("revision %d is being rolled out in waves, so other nodes may respond differently",
				r.GetRevision().GetRelease().GetRevision()))
	}
	q.revisions.RedactSecrets(response)
	return response, nil
}

// ExplainBackend returns the evidence on which a node bases a backend's health state. It queries the node, since
// the control node does not store the evidence.
func (q *Queries) ExplainBackend(
	ctx context.Context, m *operatorv1.ExplainBackendRequest,
) (*operatorv1.ExplainBackendResponse, error) {
	_, _, err := net.SplitHostPort(m.GetAddress())
	if err != nil && !model.IsBackendName(m.GetAddress()) || len(m.GetAddress()) > maxBackendAddress {
		return nil, fmt.Errorf("%w: backend must be host:port or an address from pyservectl get backends",
			nodes.ErrInvalidQuery)
	}
	name, result, err := q.send(ctx, m.GetNode(), &fleetv1.NodeCommand{Backend: m.GetAddress()})
	if err != nil {
		return nil, err
	}
	if result.GetVerdicts() == nil {
		return nil, fmt.Errorf("node %s %w: the node's version does not support this command", name, nodes.ErrCommandFailed)
	}
	return &operatorv1.ExplainBackendResponse{
		Node: name, Revision: result.GetRevision(), Backends: result.GetVerdicts().GetEvidence(),
	}, nil
}

// send sends a command to the named node, or to any serving node if name is empty. It returns the node's name.
func (q *Queries) send(ctx context.Context, name string, command *fleetv1.NodeCommand) (string, *fleetv1.NodeResult, error) {
	if name == "" {
		if name = q.servingNode(); name == "" {
			return "", nil, nodes.ErrNoServingNode
		}
	}
	timeout := explainTimeout
	if deadline, ok := ctx.Deadline(); ok { // leave time to report the error before the caller gives up
		timeout = min(timeout, time.Until(deadline)*9/10)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result, err := q.commands.Send(ctx, name, command)
	return name, result, err
}

// servingNode returns the name of a serving node, preferring one on the active revision, or "" if there is
// none.
func (q *Queries) servingNode() string {
	active, name := q.waves.Active(), ""
	for _, n := range q.fleet.Nodes() {
		switch {
		case !n.Connected || n.Status.GetDraining() || n.Applied == nil:
		case active != nil && n.Serves(active.Release):
			return n.Name
		case name == "":
			name = n.Name
		}
	}
	return name
}

// explainCommand encodes the request as a client would send it. It rejects only input that would change the
// request's framing, and leaves other validation to the node.
func explainCommand(m *operatorv1.ExplainRequest) (*fleetv1.NodeCommand, error) {
	scheme, host, target := splitURL(m.GetUrl())
	tcp := scheme == "tcp" || scheme == "tls"
	if scheme != "http" && scheme != "https" && !tcp {
		return nil, fmt.Errorf("%w: unsupported scheme %s://; use http:// or https://, or tcp:// for a TCP route",
			nodes.ErrInvalidQuery, scheme)
	}
	if _, _, err := net.SplitHostPort(host); err != nil && tcp {
		return nil, fmt.Errorf("%w: missing port: use %s://HOST:PORT", nodes.ErrInvalidQuery, scheme)
	}
	var fields []string
	for _, line := range m.GetHeaders() {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("%w: invalid header %q: want \"Name: value\"", nodes.ErrInvalidQuery, line)
		}
		if strings.EqualFold(name, "Host") {
			host = strings.TrimSpace(value)
			continue
		}
		fields = append(fields, name+": "+strings.TrimSpace(value))
	}
	lines := append([]string{m.GetMethod() + " " + target + " HTTP/1.1", "Host: " + host}, fields...)
	size := 0
	for _, line := range lines {
		if strings.ContainsAny(line, "\r\n") {
			return nil, fmt.Errorf("%w: method, URL and headers must not contain line breaks", nodes.ErrInvalidQuery)
		}
		size += len(line) + len("\r\n")
	}
	if size > maxRequestHead {
		return nil, fmt.Errorf("%w: headers too large (limit %d bytes)", nodes.ErrInvalidQuery, maxRequestHead)
	}
	head := []byte(strings.Join(lines, "\r\n") + "\r\n\r\n")
	return &fleetv1.NodeCommand{Head: head, Tls: scheme == "https", Tcp: tcp, Port: portOf(m.GetUrl())}, nil
}

// splitURL splits a URL without decoding or normalizing it, unlike net/url. The scheme defaults to http. "*"
// and URLs starting with a slash have no host. The fragment is not part of a request (RFC 9110, section 7.1).
func splitURL(url string) (scheme, host, target string) {
	url, _, _ = strings.Cut(url, "#")
	scheme, rest, ok := strings.Cut(url, "://")
	if !ok || strings.ContainsAny(scheme, "/?") {
		scheme, rest = "http", url
	}
	if strings.HasPrefix(rest, "/") || rest == "*" {
		return scheme, "", rest
	}
	end := len(rest)
	if i := strings.IndexAny(rest, "/?"); i >= 0 {
		end = i
	}
	host, target = rest[:end], rest[end:]
	if !strings.HasPrefix(target, "/") {
		target = "/" + target
	}
	return strings.ToLower(scheme), host, target
}

// portOf returns the URL's explicit or default port, or 0 if the URL has no scheme or host.
func portOf(url string) uint32 {
	scheme, host, _ := splitURL(url)
	if host == "" || !strings.Contains(url, "://") {
		return 0
	}
	if colon := strings.LastIndexByte(host, ':'); colon > strings.LastIndexByte(host, ']') {
		port, err := strconv.ParseUint(host[colon+1:], 10, 16)
		if err == nil {
			return uint32(port)
		}
	}
	if scheme == "https" {
		return 443
	}
	return 80
}

// explainResponse converts a node's result, using the same backend state names as status.
func explainResponse(name string, result *fleetv1.NodeResult) *operatorv1.ExplainResponse {
	m := &operatorv1.ExplainResponse{
		Route: result.GetRoute(), Reason: result.GetReason(), Status: result.GetStatus(), Node: name,
		Revision: result.GetRevision(),
		Policies: result.GetPolicies(), Part: result.GetPart(), Listener: result.GetListener(),
	}
	if f := result.GetForward(); f != nil {
		m.Forward = &operatorv1.ExplainedForward{
			Method: f.GetMethod(), Path: f.GetPath(), Host: f.GetHost(), Headers: f.GetHeaders(),
		}
	}
	for _, b := range result.GetBackends() {
		m.Backends = append(m.Backends, &operatorv1.ExplainedBackend{
			Address: b.GetAddress(), State: string(backendStates[b.GetState()]), Reason: b.GetReason(),
		})
	}
	if more := int(result.GetBackendCount()) - len(m.GetBackends()); more > 0 {
		m.Reason += fmt.Sprintf("; %d more backends are not listed", more)
	}
	return m
}
