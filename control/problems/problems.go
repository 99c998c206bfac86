// Package problems decides what is wrong with a running cluster. A [Monitor] turns successive values of [State] into
// one ranked list of findings, and [Incidents] merges those with the same cause. pyservectl, the dashboard and
// the metrics only present the results.
//
// The package performs no I/O and reads no clock. The leader supplies the state; pyservectl supplies what it can
// when it is connected to a node or to a control node before 0.4.0.
package problems

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// Finding is a problem or a notice.
type Finding = operatorv1.Finding

// Severities.
const (
	Critical = "critical" // clients are affected, or the cluster cannot be changed
	Warning  = "warning"  // needs attention
	Info     = "info"     // intended or in progress; only for notices
)

var severities = []string{Critical, Warning, Info}

// Kinds of problems. Certificate, RouteFailing, LockedOut, UnmatchedRequests, Gossip, SiteNotReplicated,
// ConfigFile and Rollout can also be notices.
const (
	NoLeader          = "no_leader"
	QuorumAtRisk      = "quorum_at_risk"
	Replication       = "replication"
	RestoredCopy      = "restored_copy"
	Certificate       = "certificate"
	HostsURLFailing   = "hosts_url_failing"
	RouteDown         = "route_down"
	RouteFailing      = "route_failing"
	LoginFailing      = "login_failing"
	LockedOut         = "locked_out"
	NodeOutdated      = "node_outdated"
	UnmatchedRequests = "unmatched_requests"
	Maintenance       = "maintenance"
	DiscoveryStale    = "discovery_stale"
	Gossip            = "gossip"
	SiteFilesMissing  = "site_files_missing"
	SiteNotReplicated = "site_not_replicated"
	ConfigFile        = "config_file"
	Rollout           = "rollout"
	CheckFailed       = "check_failed"
)

// Kinds of notices.
const (
	TrafficDrop   = "traffic_drop"
	Latency       = "latency"
	ClientErrors  = "client_errors"
	Endpoint      = "endpoint"
	BackendErrors = "backend_errors"
	Node          = "node"
	Control       = "control"
	NoNodes       = "no_nodes"
	NoConfig      = "no_config"
	Note          = "note"
	Deploying     = "deploy"
)

// Values of Finding.State that tell apart the findings of one kind.
const (
	stateRedirected = "redirected"
	stateFailOpen   = "failing open"
	stateCRL        = "CRL expired"
)

// StateRecovered is the state of failures that have stopped, but that the rates still include.
const StateRecovered = "recovered"

// problemKinds lists the severities of each kind of problem.
var problemKinds = map[string][]string{
	NoLeader: {Critical}, Certificate: {Critical, Warning}, RouteDown: {Critical}, RouteFailing: {Critical},
	UnmatchedRequests: {Critical}, Maintenance: {Warning}, DiscoveryStale: {Warning}, Gossip: {Warning},
	SiteFilesMissing: {Critical}, SiteNotReplicated: {Warning}, ConfigFile: {Warning}, CheckFailed: {Warning},
	Rollout: {Critical}, QuorumAtRisk: {Warning}, Replication: {Warning}, RestoredCopy: {Warning},
	LoginFailing: {Critical}, LockedOut: {Critical}, NodeOutdated: {Warning}, HostsURLFailing: {Warning},
}

// listings has the command that lists all subjects of a kind, if it is not "get routes".
var listings = map[string]string{
	Certificate: "get certificates", RouteDown: "get backends", Maintenance: "maintenance", DiscoveryStale: "get backends",
	Endpoint: "get backends", BackendErrors: "top", RouteFailing: "top", Latency: "top", Gossip: "get nodes", Node: "get nodes",
	SiteFilesMissing: "get nodes", SiteNotReplicated: "get controls", QuorumAtRisk: "get controls",
	Replication: "get controls", NodeOutdated: "get nodes", Deploying: "get services",
}

// State is what is known about a cluster at one time. Only Now is required: a rule is skipped if its input is
// missing. The Monitor does not modify the state, and retains parts of it.
type State struct {
	Now          time.Time
	IsLeader     bool // only the leader knows which control nodes are reachable
	Status       *operatorv1.GetStatusResponse
	Controls     []*operatorv1.ControlSummary
	Certificates []*operatorv1.CertificateSummary
	Backends     []*operatorv1.BackendSummary
	Maintenance  []*fleetv1.Maintenance
	Traffic      *operatorv1.GetTrafficResponse
	Rollout      *operatorv1.RolloutStatus
	Watches      []*operatorv1.RolloutStatus
	Revisions    []*operatorv1.RevisionSummary // newest first
	Config       *model.Resources              // of the active revision
	Deploys      []*Deploy
	Drained      []string // the addresses of drained backends and endpoints
	// NodeSites and ControlSites hold the needed sites that lack files, by connected node and by control node.
	NodeSites, ControlSites map[string][]*sitev1.MissingSite
	// ConfigFiles holds the reason why pyserve run has not applied its file, by connected node.
	ConfigFiles map[string]string
	// ConfigFileNotices holds how that file differs from the active config, if no attempt has failed.
	ConfigFileNotices map[string]string
	// Unreachable holds the gossip addresses that each connected node cannot reach. ControlGossip holds the
	// gossip address of each control node.
	Unreachable   map[string][]string
	ControlGossip map[string]string
	// FailingOpen holds the nodes whose only note is that they use unhealthy backends.
	FailingOpen map[string]bool
	// Missed holds the rollback or deploy that a node has missed, by node.
	Missed map[string]string
	// Logins holds the latest logins on the connected nodes.
	Logins []*fleetv1.Login
	// Standby is why a restored cluster leaves the original alone, or "".
	Standby string
	// HostsURLFailure is why the last response from ssl.acme.hosts_url was unusable, or "".
	HostsURLFailure string
	// Failed holds the errors of the inputs that could not be read, by the kind of problem that they would reveal.
	Failed map[string]error

	// Ask sends a query to a node. It returns nil on errors, since the failure of a node is a separate finding.
	Ask func(node string, query *fleetv1.NodeCommand) *fleetv1.NodeResult
	// ConfigOf returns the resources of a revision, which may still be rolling out, or nil if they are not stored.
	ConfigOf func(revision uint64) *model.Resources
}

// Monitor finds problems, and remembers when each began and what traffic looked like before. The zero value is
// ready to use. It is safe for concurrent use.
type Monitor struct {
	latest atomic.Pointer[[]*Finding]

	mu sync.Mutex // guards memory
	memory
}

type memory struct {
	updated time.Time
	open    map[key]*condition
	history []snapshot // oldest first
	// outages holds the last time at which each route was down or in maintenance.
	outages map[string]time.Time
	// rollout is the last revision seen during its waves, and rolloutSeen the last time.
	rollout     uint64
	rolloutSeen time.Time
	// changes caches what recent revisions changed.
	changes map[uint64]*configChange
}

// key identifies a condition across updates.
type key struct{ kind, subject string }

func keyOf(f *Finding) key { return key{f.GetKind(), f.GetSubject()} }

// condition is the part of a finding that outlives an update.
type condition struct {
	since   time.Time
	seen    time.Time // for gossip: the last time at which it held
	cause   *cause    // nil if unknown
	notice  bool
	before  []snapshot // the history when it began
	backend string
}

// update is one evaluation of the rules.
type update struct {
	*State
	*memory
	routes   map[string]*resourcev1.Route // nil if unknown
	next     map[key]*condition
	findings []*Finding

	unexplained   []*Finding            // the findings whose conditions are new, or have become problems
	downEndpoints map[string][]*Finding // by route

	backendDeploys map[string]*Deploy
	routeDeploys   map[string][]*Deploy // see deploysOf

	sample  []*fleetv1.FailedRequest // see sampleUnmatched
	sampled bool
}

// Update returns the findings for a state, worst first. The caller must not modify them.
func (m *Monitor) Update(s *State) []*Finding {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := &update{State: s, memory: &m.memory, next: map[key]*condition{}}
	if s.Config != nil {
		u.routes = s.Config.Routes
	}
	if u.rollingOut() {
		u.rollout, u.rolloutSeen = s.Rollout.GetRevision(), s.Now
	}
	u.checkControls()
	u.checkQuorum()
	u.checkStandby()
	u.checkCertificates()
	u.checkHostsURL()
	u.checkCRLs()
	u.checkLogins()
	u.checkRoutes()
	u.checkDiscovery()
	u.checkErrors()
	u.checkTrends()
	u.checkEndpoints()
	u.checkNodes()
	u.checkMissed()
	u.checkGossip()
	u.checkSites()
	u.checkConfigFiles()
	u.checkRollout()
	u.checkWatches()
	u.checkDeploys()
	u.checkNotes()
	u.findCauses()
	u.recordTraffic()
	u.open, u.updated = u.next, s.Now
	slices.SortStableFunc(u.findings, func(a, b *Finding) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(b.GetRequests(), a.GetRequests()))
	})
	m.latest.Store(&u.findings)
	return u.findings
}

// rank orders findings by severity, and puts problems before notices.
func rank(f *Finding) int {
	r := 2 * slices.Index(severities, f.GetSeverity())
	if f.GetNotice() {
		r++
	}
	return r
}

// Latest returns the result of the last update.
func (m *Monitor) Latest() []*Finding {
	if latest := m.latest.Load(); latest != nil {
		return *latest
	}
	return nil
}

// Reset forgets everything. A control node calls it when it loses the leadership.
func (m *Monitor) Reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.memory = memory{}
	m.latest.Store(nil)
}

// add reports a finding. Its detail is derived from the other fields, and so is its message unless that is set.
func (u *update) add(f *Finding) { u.addAfter(0, f) }

// addAfter reports a finding once its condition has held for the delay.
func (u *update) addAfter(delay time.Duration, f *Finding) {
	k := keyOf(f)
	c := cmp.Or(u.next[k], u.open[k])
	if c == nil || c.notice && !f.GetNotice() && c.cause == nil {
		u.unexplained = append(u.unexplained, f)
	}
	if c == nil {
		c = &condition{since: u.Now, before: u.history, backend: f.GetBackend()}
		if f.GetSince() != nil {
			c.since = f.GetSince().AsTime()
		}
	}
	u.next[k], c.notice = c, f.GetNotice()
	if u.Now.Sub(c.since) < delay {
		return
	}

	f.Since = timestamppb.New(c.since)
	describe(f)
	u.findings = append(u.findings, f)
}

// describe sets a finding's detail, and its message unless that is set.
func describe(f *Finding) {
	f.Detail = join(f.GetEvidence(), f.GetAdvice())
	if f.GetCommand() != "" {
		f.Detail = join(f.GetEvidence(), cmp.Or(f.GetAdvice(), "see")+" "+f.GetCommand())
	}
	if f.GetMessage() == "" {
		f.Message = messageOf(f.GetTitle(), f.GetDetail())
	}
}

func whyCommand(subject string) string { return "pyservectl why " + quote(subject) }

// MessageForWhy returns a finding's message without the advice to run pyservectl why for a route.
func MessageForWhy(f *Finding, route string) string {
	return strings.Replace(f.GetMessage(), "; see "+whyCommand(route), "", 1)
}

func messageOf(title, detail string) string {
	return strings.TrimSuffix(strings.ToLower(title[:1])+title[1:]+": "+detail, ": ")
}

// MaxListed is the largest limit that a control node accepts.
const MaxListed = 1000

// truncate returns at most n findings of each kind. An extra entry counts the rest.
func truncate(findings []*Finding, n int) (out []*Finding) {
	type group struct {
		kind   string
		notice bool
	}
	listed, rest := map[group]int{}, map[group]*Finding{}
	for _, f := range findings {
		switch g := (group{f.GetKind(), f.GetNotice()}); {
		case listed[g] < n:
			listed[g]++
			out = append(out, f)
		case rest[g] == nil:
			rest[g] = &Finding{Kind: g.kind, Notice: g.notice, Severity: f.GetSeverity(), Omitted: 1}
			out = append(out, rest[g])
		default:
			rest[g].Omitted++
		}
	}
	for _, f := range rest {
		f.Title = "More findings of the kind " + f.GetKind()
		f.Message = fmt.Sprintf("and %d more: see pyservectl %s",
			f.GetOmitted(), cmp.Or(listings[f.GetKind()], "get routes"))
		f.Detail, f.Evidence = f.GetMessage(), f.GetMessage()
	}
	return out
}

// Class is a kind of problem and a severity.
type Class struct{ Kind, Severity string }

// Count returns the number of problems, without notices, in every class that exists.
func Count(findings []*Finding) map[Class]int {
	counts := map[Class]int{}
	for kind, severities := range problemKinds {
		for _, severity := range severities {
			counts[Class{kind, severity}] = 0
		}
	}
	for _, f := range findings {
		if !f.GetNotice() {
			counts[Class{f.GetKind(), f.GetSeverity()}]++
		}
	}
	return counts
}

// join concatenates two clauses, either of which may be empty.
func join(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + "; " + b
}

// quote quotes a name for a shell, if necessary, and keeps it from being parsed as a flag.
func quote(name string) string {
	prefix := ""
	if strings.HasPrefix(name, "-") {
		prefix = "-- "
	}
	if strings.Trim(strings.ToLower(name), "abcdefghijklmnopqrstuvwxyz0123456789/._:-") == "" {
		return prefix + name
	}
	return prefix + "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

func formatNames(names []string) string { return joinFew(names, ",") }

// joinFew joins the first names, and counts the rest.
func joinFew(names []string, separator string) string {
	const few = 3
	if len(names) <= few {
		return strings.Join(names, separator)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:few], separator), len(names)-few)
}

func formatShare(part, whole float32) string { return fmt.Sprintf("%.0f%%", 100*part/max(part, whole)) }

func formatTime(t *timestamppb.Timestamp) string { return t.AsTime().UTC().Format(time.RFC3339) }

func formatMilliseconds(ms float32) string {
	if ms < 1000 {
		return fmt.Sprintf("%.0f ms", max(ms, 1))
	}
	return fmt.Sprintf("%.1f s", ms/1000)
}

func (u *update) age(t *timestamppb.Timestamp) time.Duration {
	return max(u.Now.Sub(t.AsTime()), 0).Truncate(time.Second)
}
