package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/teams"
	"github.com/pyserve/pyserve/node/route"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// TestTeamModel runs random sequences of admin and team operations against a control node, and checks the isolation
// invariants after each step. With PYSERVE_TEAMS_MODEL=10m, it tries further seeds for that duration.
func TestTeamModel(t *testing.T) {
	t.Parallel()
	seeds, ran, accepted := 6, 0, map[string]int{}
	if testing.Short() {
		seeds = 3
	}
	var duration time.Duration
	if text := os.Getenv("PYSERVE_TEAMS_MODEL"); text != "" {
		var err error
		if duration, err = time.ParseDuration(text); err != nil {
			t.Fatal(err)
		}
	}
	for seed, began := 0, time.Now(); seed < seeds || time.Since(began) < duration; seed++ {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				ran++
				s := newSite(t)
				w := &teamWorld{
					t: t, Rand: rand.New(rand.NewPCG(uint64(seed), 0)), site: s, client: operatorv1.NewOperatorClient(s.operator(t)),
					owners: map[string]modelOwner{"": {}}, orphans: map[string][]int{}, authors: map[string]int{}, accepted: accepted,
				}
				for range 150 {
					<-time.After(time.Millisecond) // a team sees the events since its creation
					w.step()
					if w.checkInvariants(); t.Failed() {
						t.Fatalf("after these steps:\n%s", strings.Join(w.steps, "\n"))
					}
				}
			})
		})
	}
	t.Logf("%d seeds, accepted operations: %v", ran, accepted)
	if !t.Failed() && ran >= seeds && len(accepted) < 11 {
		t.Error("the generator no longer covers every operation")
	}
}

// The operations share a small vocabulary, so that they often conflict.
var (
	modelTeams    = []string{"shop", "blog", "wiki"}
	modelHosts    = []string{"a.test", "b.test", "c.test"}
	modelPaths    = []string{"/", "/s", "/s/t", "/s;v=1", "/v"}
	modelPorts    = []string{"9001", "9002", "9003"}
	modelNetworks = []string{"10.1.0.0/16", "127.0.0.0/8"}
	modelGuards   = []string{"ip: {allow: [10.0.0.0/8]}", "ip: {allow: [11.0.0.0/8]}"}
)

// modelOwner is the expected state of a team or of the cluster.
type modelOwner struct {
	// id distinguishes teams of the same name. The team's text contains it as "owner-ID", and its maintenance
	// allows 100.64.0.ID. It is 0 for the cluster.
	id    int
	grant *operatorv1.Grant
	// intended is the last accepted config. stored differs if that config was reported as unchanged.
	intended, stored, previous string
	// adopted lists the ids whose services and maintenance the team may have, because one restore removed such
	// a team and a later restore brought this one back.
	adopted []int
	// returned is set if a restore brought the team back.
	returned bool
}

type modelBackup struct {
	data   []byte
	owners map[string]modelOwner
}

type teamWorld struct {
	*rand.Rand
	t        *testing.T
	site     *site
	client   operatorv1.OperatorClient
	owners   map[string]modelOwner // by team name
	names    []string              // of all teams that have existed, by id - 1
	orphans  map[string][]int      // ids of the teams that a restore has removed, by name
	authors  map[string]int        // id of the team that added each "SERVICE ADDRESS"
	backups  []modelBackup
	steps    []string
	accepted map[string]int // by operation
}

func (w *teamWorld) pick(list ...string) string { return list[w.IntN(len(list))] }

func (w *teamWorld) sometimes(percent int, text string) string {
	if w.IntN(100) < percent {
		return text
	}
	return ""
}

func (w *teamWorld) as(team string) context.Context {
	if team == "" {
		return w.t.Context()
	}
	return metadata.AppendToOutgoingContext(w.t.Context(), operatorv1.TeamKey, team)
}

// record logs an operation and reports whether it was accepted.
func (w *teamWorld) record(operation, team string, argument any, err error) bool {
	w.steps = append(w.steps, fmt.Sprintf("%s [%s] %v: %v", operation, team, argument, err))
	if code := status.Code(err); code == codes.Internal || code == codes.Unavailable {
		w.t.Errorf("%s: got %v, want success or a refusal", operation, err)
	}
	if err == nil {
		w.accepted[operation]++
	}
	return err == nil
}

func (w *teamWorld) step() {
	team, n := w.pick(modelTeams...), w.IntN(100)
	o, exists := w.owners[team]
	closedBefore := w.closedRoutes()
	switch {
	case n < 17:
		w.apply("", w.clusterConfig())
		return
	case n < 21:
		w.rollBack("")
		return
	case n < 24:
		w.backUp()
		return
	case n < 26:
		w.restore()
		return
	case !exists:
		w.create(team)
	case n < 29:
		if _, err := w.client.DeleteTeam(w.as(""), &operatorv1.DeleteTeamRequest{Name: team}); w.record("delete", team, "", err) {
			delete(w.owners, team)
		} else {
			w.t.Errorf("delete team %s: %v", team, err)
		}
	case n < 35:
		o.grant = w.grant()
		_, err := w.client.UpdateTeam(w.as(""), &operatorv1.UpdateTeamRequest{
			Name: team, Grant: o.grant, Fields: []string{"hosts", "paths", "backends"},
		})
		if w.record("update", team, o.grant, err) {
			w.owners[team] = o
		}
	case n < 65:
		w.apply(team, w.teamConfig(o))
	case n < 72:
		w.rollBack(team)
	case n < 81:
		w.changeMembers(team)
	default:
		w.changeMaintenance(team)
	}
	closed := w.closedRoutes()
	for _, name := range slices.Concat(slices.Collect(maps.Keys(closed)), slices.Collect(maps.Keys(closedBefore))) {
		if !teams.Owns(team, name) && closed[name] != closedBefore[name] {
			w.t.Errorf("an operation of team %s changed the maintenance of route %q", team, name)
		}
	}
}

func (w *teamWorld) grant() *operatorv1.Grant {
	return &operatorv1.Grant{
		Hosts:    slices.Compact(strings.Fields(w.pick(modelHosts...) + w.sometimes(30, " "+w.pick(modelHosts...)))),
		Paths:    strings.Fields(w.sometimes(60, w.pick(modelPaths[1:]...))),
		Backends: strings.Fields(w.sometimes(30, w.pick(modelNetworks...))),
	}
}

func (w *teamWorld) address() string {
	return w.pick("127.0.0.1", "10.1.0.1") + ":" + w.pick(modelPorts...)
}

func (w *teamWorld) clusterConfig() string {
	text := "server:\n" + w.sometimes(40, "  listeners: [{name: inner, host: 127.0.0.1, port: "+w.pick(modelPorts...)+"}]\n") +
		w.sometimes(40, "  defaults: {"+w.pick(modelGuards...)+"}\n") +
		"  reverse_proxy:\n    - {path: /healthz, respond: {body: ok}, ip: off}\n"
	for range w.IntN(3) {
		text += fmt.Sprintf("    - {%spath: '%s', %srespond: {body: cluster}}\n",
			w.sometimes(50, "hosts: ["+w.pick(modelHosts...)+"], "), w.pick("/", "/s", "/s/t", "/v"),
			w.sometimes(60, w.pick(modelGuards...)+", "))
	}
	return text
}

func (w *teamWorld) teamConfig(o modelOwner) string {
	text := "server:\n  reverse_proxy:\n"
	for _, name := range []string{"web", "api"}[:1+w.IntN(2)] {
		hosts, path := o.grant.Hosts[w.IntN(len(o.grant.Hosts)):], w.pick(modelPaths...)
		if w.IntN(10) == 0 {
			hosts = []string{w.pick(modelHosts...)}
		}
		if len(o.grant.Paths) > 0 && w.IntN(10) > 0 {
			path = o.grant.Paths[0] + w.sometimes(30, "/t")
		}
		text += fmt.Sprintf("    - {name: %s, hosts: [%s], path: '%s', backends: [%s], response_headers: {set: {X-By: owner-%d}}}\n",
			w.pick(name, name, fmt.Sprintf("%s-owner-%d", name, o.id)), strings.Join(hosts, ", "), path,
			w.pick("{service: api}", "'"+w.address()+"'"), o.id)
	}
	return text
}

func (w *teamWorld) create(team string) {
	grant := w.grant()
	_, err := w.client.CreateTeam(w.as(""), &operatorv1.CreateTeamRequest{Name: team, Grant: grant})
	if w.record("create", team, grant, err) {
		w.names = append(w.names, team)
		w.owners[team] = modelOwner{id: len(w.names), grant: grant}
		delete(w.orphans, team)
	}
}

func (w *teamWorld) options(team string) *operatorv1.ApplyOptions {
	return &operatorv1.ApplyOptions{Message: fmt.Sprint("owner-", w.owners[team].id)}
}

func (w *teamWorld) apply(team, text string) {
	stream, err := w.client.Apply(w.as(team))
	if err != nil {
		w.t.Fatal(err)
	}
	err = errors.Join(stream.Send(options(w.options(team))), stream.Send(document(part("", text))[1]), stream.CloseSend())
	w.finishChange("apply", team, text, receiveAll[operatorv1.ApplyEvent](w.t)(stream, err))
}

func (w *teamWorld) rollBack(team string) {
	request := &operatorv1.RollbackRequest{Options: w.options(team)}
	events := receiveAll[operatorv1.ApplyEvent](w.t)(w.client.Rollback(w.as(team), request))
	w.finishChange("rollback", team, w.owners[team].previous, events)
}

// finishChange updates the model after an apply or rollback whose config is expected to be text.
func (w *teamWorld) finishChange(operation, team, text string, events []*operatorv1.ApplyEvent) {
	var refusal error
	o := w.owners[team]
	switch events[len(events)-1].GetResult().GetOutcome() {
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED:
		o.intended, o.stored, o.previous = text, text, o.stored
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:
		o.intended = text
	default:
		refusal = fmt.Errorf("%v", events)
	}
	w.owners[team] = o
	w.record(operation, team, text, refusal)
	if team == "" {
		return
	}
	w.checkText(team, operation, events, false)
	if cluster := w.owners[""]; cluster.stored == "" && refusal == nil {
		cluster.stored = "server: {}\n"
		w.owners[""] = cluster
	}
}

func (w *teamWorld) changeMembers(team string) {
	var err error
	operation, addresses := w.pick("add", "replace"), []string{w.address()}
	if operation == "add" {
		_, err = w.client.AddMembers(w.as(team), &operatorv1.AddMembersRequest{Service: "api", Addresses: addresses})
	} else { // refused while a route uses the service, since no node is connected
		_, err = w.client.ReplaceMembers(w.as(team), &operatorv1.ReplaceMembersRequest{Service: "api", Addresses: addresses})
	}
	if w.record(operation, team, addresses, err) {
		w.authors[team+"/api "+addresses[0]] = w.owners[team].id
	}
}

func (w *teamWorld) changeMaintenance(team string) {
	name := w.pick("web", w.pick(modelTeams...)+"/web", "/healthz")
	if own, _ := w.site.control.Revisions.Of(team).Resources(); len(own.Routes) > 0 && w.IntN(5) > 0 {
		name = w.pick(slices.Sorted(maps.Keys(own.Routes))...)
	}
	if w.IntN(4) == 0 {
		_, err := w.client.EndMaintenance(w.as(team), &operatorv1.EndMaintenanceRequest{Route: name})
		w.record("open", team, name, err)
		return
	}
	_, err := w.client.BeginMaintenance(w.as(team), &operatorv1.BeginMaintenanceRequest{
		Route: name, Lasts: durationpb.New(time.Hour), Allow: []string{fmt.Sprint("100.64.0.", w.owners[team].id)},
	})
	w.record("close", team, name, err)
}

// closedRoutes returns the id of the team that closed each route in maintenance.
func (w *teamWorld) closedRoutes() map[string]int {
	closed := map[string]int{}
	for _, m := range w.site.control.OutOfService.InMaintenance() {
		closed[m.GetRoute()] = int(netip.MustParsePrefix(m.GetAllow()[0]).Addr().As4()[3])
	}
	return closed
}

func (w *teamWorld) backUp() {
	var data bytes.Buffer
	if w.owners[""].stored == "" {
		return
	}
	if err := w.site.control.Backups.Write(w.t.Context(), &data); !w.record("backup", "", len(w.backups), err) {
		w.t.Fatal(err)
	}
	w.backups = append(w.backups, modelBackup{data.Bytes(), maps.Clone(w.owners)})
}

func (w *teamWorld) restore() {
	if len(w.backups) == 0 {
		return
	}
	at, backups := w.IntN(len(w.backups)), w.site.control.Backups
	b := w.backups[at]
	r, _, err := backups.Read(w.t.Context(), bytes.NewReader(b.data), int64(len(b.data)), nil)
	if err == nil {
		_, err = backups.Restore(w.t.Context(), r)
	}
	if !w.record("restore", "", at, err) {
		w.t.Fatal(err)
	}
	for _, team := range modelTeams {
		former, existed := w.owners[team]
		restored, exists := b.owners[team]
		switch restored.adopted = nil; {
		case existed && !exists:
			w.orphans[team] = append(slices.Clip(former.adopted), former.id)
		case !existed && exists:
			restored.adopted = w.orphans[team]
			delete(w.orphans, team)
		case former.id == restored.id:
			restored.adopted = former.adopted
		}
		restored.returned = former.returned || former.id != restored.id
		if delete(w.owners, team); exists {
			w.owners[team] = restored
		}
	}
	w.owners[""] = b.owners[""]
}

func (w *teamWorld) checkInvariants() {
	active, err := w.site.control.Revisions.Resources(w.site.control.Waves.Active())
	if err != nil {
		w.t.Fatal(err)
	}
	for team, o := range w.owners {
		if got, _, _, err := w.site.control.Revisions.Of(team).Document(0); string(got) != o.stored || err != nil {
			w.t.Errorf("config of %q: got %q, %v, want %q", team, got, err, o.stored)
		}
		if team != "" {
			w.checkReads(team)
		}
	}
	w.checkRouting(active)
	w.checkAddresses(active)
	closed := w.closedRoutes()
	for name, id := range closed {
		if !w.mayHave(model.TeamOf(name), id) {
			w.t.Errorf("route %q is in maintenance because of team %d (%s)", name, id, w.names[id-1])
		}
		for _, part := range teams.PartsOf(active, name) {
			if closed[part] == 0 {
				w.t.Errorf("route %q is in maintenance, but its part %q is open", name, part)
			}
		}
	}
}

func (w *teamWorld) mayHave(team string, id int) bool {
	return w.owners[team].id == id || slices.Contains(w.owners[team].adopted, id)
}

var pathParameters = regexp.MustCompile(`;[^/]*`)

// checkRouting checks that each request is within at most one grant, and that a team's route serves only requests in
// its grant, with the access control that the cluster's config specifies.
func (w *teamWorld) checkRouting(active *model.Resources) {
	cluster, defaults := &model.Resources{}, &model.DefaultAccess{}
	if text := []byte(w.owners[""].intended); len(text) > 0 {
		cluster, _ = config.Parse(text, nil, config.AllowEmpty)
		defaults, _ = config.DefaultAccess(text, nil)
	}
	served, alone := w.compile(active.Routes), w.compile(cluster.Routes)
	for _, host := range modelHosts {
		for _, path := range append([]string{"/s/t/t", "/s;v=1/t", "/v/t"}, modelPaths...) {
			var granted []string
			for team, o := range w.owners {
				covers := func(prefix string) bool {
					return strings.HasPrefix(path+"/", prefix+"/") || strings.HasPrefix(pathParameters.ReplaceAllString(path, "")+"/", prefix+"/")
				}
				if slices.Contains(o.grant.GetHosts(), host) && (len(o.grant.Paths) == 0 || covers(o.grant.Paths[0])) {
					granted = append(granted, team)
				}
			}
			if len(granted) > 1 {
				w.t.Errorf("%s%s is in the grants of %v", host, path, granted)
			}
			name, _, _ := served.Lookup([]byte(host), []byte(path), nil)
			if model.TeamOf(name) == "" {
				continue
			}
			if !slices.Contains(granted, model.TeamOf(name)) {
				w.t.Errorf("%s%s is served by route %q, outside its grant", host, path, name)
			}
			want := defaults.Route
			if other, ok, _ := alone.Lookup([]byte(host), []byte(path), nil); ok {
				want = cluster.Routes[other]
			}
			if got := active.Routes[name].GetIp(); want.GetIp() != nil && !proto.Equal(got, want.GetIp()) {
				w.t.Errorf("%s%s, route %q: got ip {%v}, want {%v}", host, path, name, got, want.GetIp())
			}
		}
	}
}

func (w *teamWorld) compile(routes map[string]*resourcev1.Route) *route.Table[string] {
	var rules []route.Rule[string]
	for name, r := range routes {
		rules = append(rules, route.Rule[string]{Path: r.Path, Match: r.Match, Hosts: r.Hosts, Value: name})
	}
	table, err := route.Compile(rules, nil)
	if err != nil {
		w.t.Fatalf("a node would reject the routes: %v", err)
	}
	return table
}

// checkAddresses checks that the teams' backends and members are within their grants, and do not reach a listener.
func (w *teamWorld) checkAddresses(active *model.Resources) {
	check := func(name, text string) {
		address, networks := netip.MustParseAddrPort(text), w.owners[model.TeamOf(name)].grant.GetBackends()
		if len(networks) > 0 && !netip.MustParsePrefix(networks[0]).Contains(address.Addr()) {
			w.t.Errorf("%s uses %s, outside %v", name, address, networks)
		}
		for listener, l := range active.Listeners() {
			if address.Addr().IsLoopback() && l.GetPort() == uint32(address.Port()) {
				w.t.Errorf("%s reaches listener %s at %s", name, listener, address)
			}
		}
	}
	for name, pool := range active.Pools {
		for _, b := range pool.GetBackends() {
			if b.GetHost() != "" {
				check(name, model.BackendAddress(b))
			}
		}
	}
	for service, addresses := range w.site.control.Catalog.ManualMembers() {
		if _, exists := w.owners[model.TeamOf(service)]; !exists {
			continue // left by a restore, and unused
		}
		for _, address := range addresses {
			check(service, address)
			if id := w.authors[service+" "+address]; !w.mayHave(model.TeamOf(service), id) {
				w.t.Errorf("service %s has member %s of team %d", service, address, id)
			}
		}
	}
}

// checkReads checks that a team's queries return nothing of another team.
func (w *teamWorld) checkReads(team string) {
	ctx, c, t := w.as(team), w.client, w.t
	w.checkText(team, "routes", receiveAll[operatorv1.ListRoutesResponse](t)(c.ListRoutes(ctx, nil)), false)
	w.checkText(team, "backends", receiveAll[operatorv1.ListBackendsResponse](t)(c.ListBackends(ctx, nil)), false)
	w.checkText(team, "services", receiveAll[operatorv1.ListServicesResponse](t)(c.ListServices(ctx, nil)), false)
	w.checkText(team, "history", receiveAll[operatorv1.ListRevisionsResponse](t)(c.ListRevisions(ctx, nil)), false)
	w.checkText(team, "events", receiveAll[operatorv1.WatchEventsResponse](t)(c.WatchEvents(ctx, nil)), true)
	progress, err := c.GetApply(ctx, nil)
	w.checkText(team, "last apply", []any{progress, err}, true)
	closed, err := c.ListMaintenance(ctx, nil)
	w.checkText(team, "maintenance", []any{closed, err}, false)
	if active := w.site.control.Waves.Active(); active != nil {
		changes, err := c.DiffRevisions(ctx, &operatorv1.DiffRevisionsRequest{To: 1 + w.Uint64N(active.Number)})
		w.checkText(team, "diff", []any{changes, err}, false)
	}
}

var ownerMarker = regexp.MustCompile(`owner-(\d+)`)

// checkText fails if a response names another team or has its text. A team that a restore brought back may see
// the records that outlive a restore, of teams that had its name in the meantime.
func (w *teamWorld) checkText(team, what string, response any, outlivesRestore bool) {
	text, own := fmt.Sprint(response), w.owners[team].id
	for _, match := range ownerMarker.FindAllStringSubmatch(text, -1) {
		if id, _ := strconv.Atoi(match[1]); id != own && !(outlivesRestore && w.owners[team].returned && w.names[id-1] == team) {
			w.t.Errorf("%s of team %d (%s) has %s: %s", what, own, team, match[0], text)
			return
		}
	}
	for _, other := range modelTeams {
		if other != team && strings.Contains(text, other) {
			w.t.Errorf("%s of team %s names team %s: %s", what, team, other, text)
		}
	}
}

// receiveAll returns a function that reads a stream to its end.
func receiveAll[M any](t *testing.T) func(grpc.ServerStreamingClient[M], error) []*M {
	return func(stream grpc.ServerStreamingClient[M], err error) (all []*M) {
		t.Helper()
		for err == nil {
			var m *M
			if m, err = stream.Recv(); err == nil {
				all = append(all, m)
			}
		}
		if !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
		return all
	}
}
