package report

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/pathshape"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxMoved is the maximum number of groups of requests with changed routing that a report lists. The remaining
// groups are merged into one total.
const maxMoved = 1000

// Replay compares how two generations route the sampled requests. The caller keeps both pinned.
func Replay(live, next *Generation, sample *recentrequests.Sample) *fleetv1.Replay {
	keys, span := sample.All(time.Now())
	off := live.Listeners[0].Table.Sampled == nil
	r := replay{live: live, next: next, counts: &fleetv1.Replay{Span: durationpb.New(span), Off: off}}
	r.serving = map[string]bool{}
	for weight, key := range keys {
		r.add(uint64(weight), key)
	}
	r.aggregate()
	return r.counts
}

// replay holds the state of one Replay call.
type replay struct {
	live, next *Generation
	comparison proxy.Comparison
	key        recentrequests.Key
	moved      []movedRequest
	paths      []pathshape.Path // parallel to moved
	others     []pathshape.Path // paths of the other requests
	counts     *fleetv1.Replay
	serving    map[string]bool // the next generation's routes that serve a sampled request
}

type movedRequest struct {
	method, host string
	from, to     string
	effect       fleetv1.ReplayEffect
	weight       uint64
}

var replayEffects = map[proxy.Effect]fleetv1.ReplayEffect{
	proxy.Rerouted:   fleetv1.ReplayEffect_REPLAY_EFFECT_REROUTED,
	proxy.Retargeted: fleetv1.ReplayEffect_REPLAY_EFFECT_RETARGETED,
	proxy.Unrouted:   fleetv1.ReplayEffect_REPLAY_EFFECT_UNROUTED,
	proxy.Routed:     fleetv1.ReplayEffect_REPLAY_EFFECT_ROUTED,
	proxy.Redirected: fleetv1.ReplayEffect_REPLAY_EFFECT_REDIRECTED,
	proxy.Responded:  fleetv1.ReplayEffect_REPLAY_EFFECT_RESPONDED,
	proxy.Refused:    fleetv1.ReplayEffect_REPLAY_EFFECT_REFUSED,
}

// add replays one sampled request against the live and next generations, and records any difference in routing.
// It skips the request if its listener no longer exists.
func (r *replay) add(weight uint64, encoded []byte) {
	k := &r.key
	k.Read(encoded)
	before := r.live.find(func(l *Listener) bool { return l.Name == string(k.Listener) })
	if before == nil {
		return
	}
	r.counts.Sampled++
	r.counts.Weight += weight
	old := before.destination(k)
	after := r.next.successor(before)
	if after == nil {
		r.move(weight, old, proxy.Destination{}, fleetv1.ReplayEffect_REPLAY_EFFECT_UNREACHABLE, before, before)
		return
	}
	new := after.destination(k)
	if new.Route != nil {
		r.serving[text(new.Route.Name())] = true
	}
	if effect := handshakeEffect(before, after, k.Host); effect != 0 && old.Route != nil && new.Route != nil {
		r.move(weight, old, proxy.Destination{}, effect, before, after)
		return
	}
	switch effect := r.comparison.Effect(k, old, new); effect {
	case proxy.Unchanged:
		r.others = append(r.others, pathshape.Path{Path: k.Path})
	case proxy.Undecided:
		r.counts.Undecided++
		r.counts.UndecidedWeight += weight
		r.others = append(r.others, pathshape.Path{Path: k.Path})
	default:
		r.move(weight, old, new, replayEffects[effect], before, after)
	}
}

// handshakeEffect returns the reason why clients of a host could no longer connect to a listener, or zero.
func handshakeEffect(before, after *Listener, host []byte) fleetv1.ReplayEffect {
	switch {
	case before.TLS != after.TLS:
		return fleetv1.ReplayEffect_REPLAY_EFFECT_WRONG_PROTOCOL
	case after.TLS && after.Certificates.IsLocal(string(host)) && after.Table.Routes.HasHost(host):
	case before.TLS && before.Certificates.Covers(string(host)) && !after.Certificates.Covers(string(host)):
		return fleetv1.ReplayEffect_REPLAY_EFFECT_UNCERTIFIED
	}
	return 0
}

// destination returns where l routes a request.
func (l *Listener) destination(k *recentrequests.Key) proxy.Destination {
	k.Compare(l.Sampled.Parameters)
	return l.Table.Destination(k)
}

// successor returns the listener that takes over an older listener's port, or nil. A listener with the same
// port number on another address also qualifies, since the node cannot tell which address its clients use.
func (g *Generation) successor(of *Listener) *Listener {
	return cmp.Or(
		g.find(func(l *Listener) bool { return l.Port == of.Port }),
		g.find(func(l *Listener) bool { return l.BoundPort == of.BoundPort }))
}

func (r *replay) move(weight uint64, old, new proxy.Destination, effect fleetv1.ReplayEffect, before, after *Listener) {
	k := &r.key
	host := cmp.Or(after.Table.Routes.HostPattern(k.Host), before.Table.Routes.HostPattern(k.Host))
	one := movedRequest{method: shownMethod(k.Method), host: host, effect: effect, weight: weight}
	known := 0
	for _, side := range []struct {
		route *proxy.Route
		name  *string
	}{{old.Route, &one.from}, {new.Route, &one.to}} {
		if side.route != nil {
			*side.name = text(side.route.Name())
			known = max(known, literalPrefixLen(side.route, k.Path))
		}
	}
	r.moved = append(r.moved, one)
	r.paths = append(r.paths, pathshape.Path{Path: k.Path, Known: known})
}

// literalPrefixLen returns the length of the path prefix that appears literally in the route's rule.
func literalPrefixLen(route *proxy.Route, path []byte) int {
	rule, match := route.Rule()
	if match == resourcev1.PathMatch_PATH_MATCH_REGEX || !bytes.HasPrefix(path, []byte(rule)) {
		return 0
	}
	return len(rule)
}

// methods lists the methods shown by name in reports. Clients can send arbitrary methods.
const methods = " GET HEAD POST PUT PATCH DELETE OPTIONS TRACE "

func shownMethod(method []byte) string {
	if strings.Contains(methods, " "+string(method)+" ") {
		return string(method)
	}
	return "*"
}

// aggregate groups the replayed requests whose routing would change by method, host, path shape, routes and
// effect.
func (r *replay) aggregate() {
	type kind struct {
		movedRequest
		shape string
	}
	shapes := pathshape.Of(append(r.paths, r.others...))
	sums := make(map[kind]*fleetv1.MovedRequests)
	for i, one := range r.moved {
		weight := one.weight
		one.weight = 0
		at := kind{one, text(shapes[i])}
		if sums[at] == nil {
			sums[at] = &fleetv1.MovedRequests{
				Method: one.method, Host: text(one.host), Path: at.shape, From: one.from, To: one.to, Effect: one.effect,
				Empties: !r.serving[one.from] && r.counts.Undecided == 0 && r.next.Route(one.from) != nil,
			}
		}
		sums[at].Count++
		sums[at].Weight += weight
	}
	r.counts.Moved = slices.SortedFunc(maps.Values(sums), func(a, b *fleetv1.MovedRequests) int {
		return cmp.Or(cmp.Compare(b.Weight, a.Weight), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Method, b.Method),
			cmp.Compare(a.Host, b.Host), cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To), cmp.Compare(a.Effect, b.Effect))
	})
	if len(r.counts.Moved) > maxMoved {
		rest := &fleetv1.MovedRequests{}
		for _, one := range r.counts.Moved[maxMoved:] {
			rest.Count += one.Count
			rest.Weight += one.Weight
		}
		r.counts.Moved, r.counts.Rest = r.counts.Moved[:maxMoved], rest
	}
}
