package report

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tcp"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/wire/http1"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// MaxExplainedBackends is the maximum number of backends listed in an Explain result.
const MaxExplainedBackends = 1000

// Explainer answers `pyservectl explain`.
type Explainer struct {
	Proxy  *proxy.Proxy
	TCP    *tcp.Server
	Logger *slog.Logger
	// Unconfigured is a port without routes, used while there is no live generation.
	Unconfigured proxy.TableProvider
}

// Explain reports how the live generation would handle a request, and why. It runs the real request path, but
// contacts no backend and does not affect load balancing.
func (x Explainer) Explain(live *Generation, q *fleetv1.NodeCommand) *fleetv1.NodeResult {
	a := &fleetv1.NodeResult{Id: q.GetId(), Revision: live.revision()}
	client := x.Unconfigured
	if live != nil {
		if a := x.explainTCP(live, q); a != nil {
			return a
		}
		l := live.listenerFor(q.GetPort(), q.GetTls())
		client, a.Listener = l.Port, model.ListenerDisplayName(l.Name)
		if l.TLS && !q.GetTls() && l.HasPort(q.GetPort()) {
			a.Status = http.StatusBadRequest
			a.Reason = "the proxy responds directly with 400: the listener on this port expects TLS, so the URL must begin with https://"
			return a
		}
	}
	e := x.Proxy.Explain(client, q.GetHead(), q.GetTls())
	a.Status, a.Reason = uint32(e.Status), text(reasonFor(e))
	if e.Err != nil && e.Status == http.StatusInternalServerError {
		x.Logger.Error("internal error while explaining a request", "error", e.Err)
	}
	if e.Route == nil {
		return a
	}
	a.Route, a.Part = e.Route.Name(), uint32(e.Part)
	if r := new(resourcev1.Route); live.Decode(model.KindRoute, a.Route, r) {
		a.Reason += filesNote(r.GetFiles(), e.Status)
	}
	if len(e.Admission) > 1 {
		a.Policies = append(a.Policies, "order: "+strings.Join(e.Admission, ", "))
	}
	a.Policies = append(a.Policies, live.policiesOf(a.Route, e.Part)...)
	if e.Cache != "" {
		a.Policies = append(a.Policies, "cache lookup: "+e.Cache)
	}
	if e.Target != "" {
		a.Forward = &fleetv1.Forward{Method: text(e.Method), Path: text(e.Target), Host: text(e.Authority)}
		for _, field := range e.Fields {
			a.Forward.Headers = append(a.Forward.Headers, text(field))
		}
	}
	addBackends(a, e.Route)
	return a
}

// filesNote explains why a route may not serve the expected file. files may be nil.
func filesNote(files *resourcev1.Files, status int) (note string) {
	if files.GetSpa() && status == http.StatusNotFound {
		note += "; spa applies only to page navigations, which send 'Accept: text/html'"
	}
	if files != nil && files.GetNodeDir() == "" {
		note += "; " + model.SnapshotNote
	}
	return note
}

// addBackends adds the route's backends to the result a.
func addBackends(a *fleetv1.NodeResult, r *proxy.Route) {
	add := func(s BackendStatus, _ []EndpointStatus) bool {
		if a.BackendCount++; a.BackendCount <= MaxExplainedBackends {
			a.Backends = append(a.Backends, s.Message())
		}
		return true
	}
	eachRowOf(r, func(row statusRow) bool { return row.yieldStatus(add) })
}

// listenerFor returns the listener for a URL's port, or the main listener if port is 0. If no listener has the
// port, it assumes an external port mapping and falls back to the plain or main listener.
func (g *Generation) listenerFor(port uint32, secure bool) *Listener {
	main := g.Listeners[0]
	if port == 0 {
		return main
	}
	return cmp.Or(
		g.find(func(l *Listener) bool { return l.TLS == secure && l.HasPort(port) }),
		g.find(func(l *Listener) bool { return (!secure || l.Table.TLSOffloaded) && l.HasPort(port) }),
		g.find(func(l *Listener) bool { return !secure && l.Name == model.PlainListenerName }),
		main)
}

// HasPort reports whether the listener is configured with this port, or bound to it.
func (l *Listener) HasPort(port uint32) bool {
	return port != 0 && (l.ConfiguredPort == port || l.BoundPort == port)
}

// policiesOf describes a route's policies. For a split route, part is the 1-based index of the split entry to
// describe; 0 selects the first entry.
func (g *Generation) policiesOf(name string, part int) []string {
	r, p := &resourcev1.Route{}, &resourcev1.Pool{}
	if !g.Decode(model.KindRoute, name, r) {
		return nil // removed by a concurrent apply
	}
	pool, selected := r.GetPool(), (*resourcev1.Part)(nil)
	if parts := r.GetSplit(); len(parts) > 0 {
		selected = parts[min(max(part-1, 0), len(parts)-1)]
		pool, r.Rewrite, r.Respond = selected.GetPool(), cmp.Or(selected.GetRewrite(), r.GetRewrite()), selected.GetRespond()
	}
	g.Decode(model.KindPool, pool, p)
	lines := model.PoliciesOf(r, p)
	if selected.GetNoFailover() {
		lines = append(lines, "split.failover: false")
	}
	if edits := selected.GetResponseHeaders(); edits != nil {
		lines = append(lines, "split.response_headers: "+model.FormatMessage(edits.ProtoReflect()))
	}
	for i := range lines {
		lines[i] = text(lines[i])
	}
	return lines
}

// reasonFor describes in one or two sentences what happens to a request, and why.
func reasonFor(e proxy.Explanation) string {
	switch {
	case e.Route != nil && e.Status != 0:
		return strings.Join(append([]string{matchReason(e), directResponseReason(e)}, e.Open...), "; ") + splitReason(e)
	case e.Route != nil:
		return strings.Join(append([]string{matchReason(e)}, e.Open...), "; ") + splitReason(e) +
			selectionReason(e) + failOpenNote(e) + webSocketHostNote(e)
	case e.Status == http.StatusNotFound:
		return "no route matches " + e.Path + mismatchReason(e)
	}
	return directResponseReason(e)
}

// directResponseReason describes a response generated by the proxy.
func directResponseReason(e proxy.Explanation) string {
	sentence := strings.TrimSuffix(e.Message, ".")
	var malformed http1.Reason // already part of the sentence
	if e.Err != nil && e.Status == http.StatusBadRequest && !errors.As(e.Err, &malformed) {
		sentence += ": " + e.Err.Error()
	}
	by := ""
	if e.EndedBy != "" {
		by = "policy " + e.EndedBy + " applies: "
	}
	return fmt.Sprintf("%sthe proxy responds directly with %d: %s", by, e.Status, sentence)
}

// matchReason describes why the route matches the request.
func matchReason(e proxy.Explanation) string {
	path, match := e.Route.Rule()
	var why string
	switch match {
	case resourcev1.PathMatch_PATH_MATCH_EXACT:
		why = fmt.Sprintf("the path is exactly %s", path)
	case resourcev1.PathMatch_PATH_MATCH_REGEX:
		why = fmt.Sprintf("no exact path or prefix matches, and %s is the first matching regex", path)
	default:
		why = fmt.Sprintf("%s is the longest prefix of the path", path)
	}
	last := len(e.Steps) - 1
	if last < 0 {
		return why
	}
	why += " among the routes for " + hostOf(e.Steps[last])
	prioritized := slices.ContainsFunc(e.Steps, func(s step) bool { return s.Priority != 0 })
	if prioritized {
		why += fmt.Sprintf(" with priority %d; no route with a higher priority matches", e.Steps[last].Priority)
	}
	conditions := strings.TrimSuffix(e.Route.Conditions(), fmt.Sprint("priority ", e.Steps[last].Priority))
	if order := e.Route.Order(); order != 0 {
		why += fmt.Sprintf(", and %d is the lowest order among the matching routes with this path", order)
		conditions = strings.TrimSuffix(strings.TrimSpace(conditions), fmt.Sprint("order ", order))
	}
	if conditions = strings.TrimSpace(conditions); conditions != "" {
		why += ", and its conditions match (" + conditions + ")"
	}
	if without := unmatchedSteps(e.Steps[:last]); len(without) > 0 && !prioritized {
		why += "; no route for " + hosts(without, " or ") + " matches the path"
	}
	for _, missed := range missed(e.Steps, "has precedence") {
		why += "; " + missed
	}
	return why
}

// splitReason describes which entry of a traffic split was selected. It returns "" if no entry was selected.
func splitReason(e proxy.Explanation) string {
	if e.Part == 0 {
		return ""
	}
	weights := e.Route.Weights()
	var all uint64
	for _, w := range weights {
		all += uint64(w)
	}
	return fmt.Sprintf("; split part %d of %d is selected (weight %d of %d)",
		e.Part, len(weights), weights[e.Part-1], all)
}

// unmatchedSteps returns the steps in which no route matches the path.
func unmatchedSteps(steps []step) (out []step) {
	for _, s := range steps {
		if len(s.Missed) == 0 {
			out = append(out, s)
		}
	}
	return out
}

// missed describes each route that matches the path but fails a condition. verb is inserted after the route's
// name.
func missed(steps []step, verb string) (out []string) {
	for _, s := range steps {
		for _, m := range s.Missed {
			out = append(out, m.Value.Name()+" "+verb+", but "+m.Reason)
		}
	}
	return out
}

type step = route.Step[*proxy.Route]

// selectionReason describes how the backend is selected. It is empty for plain round robin.
func selectionReason(e proxy.Explanation) string {
	l, cookie := e.Route.Balancing(), e.Route.StickyCookie()
	if e.Stuck {
		return fmt.Sprintf("; the cookie %s selects %s", cookie, e.Backend)
	}
	policy := strings.ToLower(strings.TrimPrefix(l.GetPolicy().String(), "BALANCING_POLICY_"))
	var how string
	switch {
	case l == nil && cookie == "":
		return ""
	case l == nil:
		how = "; round robin selects the backend"
	case l.GetHashOn() == resourcev1.HashOn_HASH_ON_UNSPECIFIED:
		how = fmt.Sprintf("; %s selects the backend", policy)
	case l.GetHashOn() == resourcev1.HashOn_HASH_ON_CLIENT_IP: // the explained request has no client address, so the backend is unknown
		how = fmt.Sprintf("; %s selects the backend by the client's address", policy)
	default:
		how = fmt.Sprintf("; %s selects %s by %s", policy, e.Backend, hashInput(l))
	}
	if cookie != "" {
		how += fmt.Sprintf(", and the cookie %s pins the client to it", cookie)
	}
	return how
}

// failOpenNote returns a note if the selected pool is failing open.
func failOpenNote(e proxy.Explanation) string {
	for part, p := range e.Route.EachPool {
		if part == e.Part && p.FailsOpen() {
			return "; too few of its backends are healthy, so all are used"
		}
	}
	return ""
}

// webSocketHostNote returns a hint if the backend may reject a WebSocket because the forwarded Host differs from
// Origin, or "" otherwise.
func webSocketHostNote(e proxy.Explanation) string {
	if e.StrangeHost == "" {
		return ""
	}
	return fmt.Sprintf("; the backend receives the Host %s, so a WebSocket server that compares it with Origin "+
		"responds with 403: set preserve_host: true", e.StrangeHost)
}

// hashInput names the part of the request that selects the backend.
func hashInput(l *resourcev1.LoadBalancing) string {
	switch l.GetHashOn() {
	case resourcev1.HashOn_HASH_ON_HEADER:
		return "the header " + l.GetHashName()
	case resourcev1.HashOn_HASH_ON_COOKIE:
		return "the cookie " + l.GetHashName()
	}
	return "the path"
}

// mismatchReason describes why no route matches, and which routes nearly do.
func mismatchReason(e proxy.Explanation) string {
	var why string
	near := missed(e.Steps, "matches the path")
	switch {
	case len(near) > 0:
		why = ": " + strings.Join(near, "; ")
	case len(e.Steps) == 0 && e.Host == "":
		why = ": the request has no host, and no route applies to all hosts"
	case len(e.Steps) == 0:
		why = fmt.Sprintf(": there is no route for the host %s, and no route applies to all hosts", e.Host)
	case len(e.Steps) == 1 && e.Steps[0].Host == "" && e.Host != "":
		why = fmt.Sprintf(": there is no route for the host %s, and no route for all hosts matches the path", e.Host)
	default:
		why = ": there are routes for " + hosts(e.Steps, " and ") + ", but none matches the path"
	}
	if e.Near != nil {
		why += fmt.Sprintf("; %s would match in lower case: paths are case-sensitive", e.Near.Name())
	}
	return why
}

func hosts(steps []step, separator string) string {
	names := make([]string, 0, len(steps))
	for _, s := range steps {
		if name := hostOf(s); !slices.Contains(names, name) { // a host has one step per priority
			names = append(names, name)
		}
	}
	return strings.Join(names, separator)
}

func hostOf(s step) string {
	if s.Host == "" {
		return "every host"
	}
	return s.Host
}

// explainTCP implements Explain for TCP routes. It returns nil if an HTTP listener would handle q.
func (x Explainer) explainTCP(g *Generation, q *fleetv1.NodeCommand) *fleetv1.NodeResult {
	a := &fleetv1.NodeResult{Id: q.GetId(), Revision: g.Revision}
	l := g.listenerFor(q.GetPort(), q.GetTls())
	if onPort := g.find(func(l *Listener) bool { return l.HasPort(q.GetPort()) }); onPort != nil &&
		!l.HasPort(q.GetPort()) && onPort.TCP != nil {
		l = onPort
	}
	if l.TCP == nil || q.GetTcp() && !l.HasPort(q.GetPort()) {
		if !q.GetTcp() {
			return nil
		}
		a.Status, a.Reason = http.StatusNotFound, fmt.Sprintf("no TCP route uses port %d", q.GetPort())
		return a
	}
	serverName := ""
	if q.GetTls() || q.GetTcp() {
		serverName = text(string(route.CanonicalHost(make([]byte, 0, 256), []byte(headerOf(q.GetHead(), "Host")))))
	}
	r, pattern := l.TCP.Find(serverName)
	a.Listener = model.ListenerDisplayName(l.Name)
	switch {
	case r == nil && l.TCP.ServesHTTP && !q.GetTcp():
		return nil
	case r == nil:
		a.Status, a.Reason = http.StatusNotFound, fmt.Sprintf("no TCP route on this port matches the server name %q", serverName)
		return a
	case pattern != "":
		a.Reason = "the TLS server name matches " + pattern + " in the TCP route's sni"
	default:
		a.Reason = "the TCP route has no sni, so it is the default for this port"
	}
	client, _ := netip.ParseAddr(headerOf(q.GetHead(), "X-Forwarded-For")) // invalid if unknown
	switch status, why := x.TCP.Rejects(r, client.Unmap()); {
	case status != 0:
		a.Status, a.Reason = uint32(status), a.Reason+"; the connection is closed: "+strings.TrimSuffix(why, ".")
	case r.TerminatesTLS():
		a.Reason += "; the node terminates TLS and forwards the data"
	default:
		a.Reason += "; the data is forwarded unchanged"
	}
	a.Route, a.Policies = r.Name(), g.policiesOf(r.Name(), 0)
	addBackends(a, g.Route(r.Name()))
	return a
}

// headerOf returns the value of a header in a request head, or "".
func headerOf(head []byte, name string) string {
	for line := range strings.Lines(string(head)) {
		if key, value, _ := strings.Cut(line, ":"); strings.EqualFold(key, name) {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
