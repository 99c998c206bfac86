package problems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/visible"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

const (
	// quorumDelay allows for a control node that is restarting.
	quorumDelay = 20 * time.Second
	// replicationDelay allows for a control node that is copying a new site.
	replicationDelay = 20 * time.Second
	// updateDelay allows for a node that is still switching to a new revision.
	updateDelay = 10 * time.Second
)

func (u *update) checkControls() {
	const effect = "the config cannot be changed and certificates are not renewed"
	hasRole := func(c *operatorv1.ControlSummary) bool { return c.GetRole() != "" } // nodes report no roles
	switch {
	case len(u.Controls) == 0:
	case slices.ContainsFunc(u.Controls, func(c *operatorv1.ControlSummary) bool { return c.GetRole() == "leader" }):
	case slices.ContainsFunc(u.Controls, hasRole):
		u.add(&Finding{
			Kind: NoLeader, Severity: Critical, Title: "The control nodes have no leader",
			Evidence: effect, Command: "pyservectl get controls",
		})
	case !slices.ContainsFunc(u.Controls, (*operatorv1.ControlSummary).GetReachable):
		u.add(&Finding{Kind: NoLeader, Severity: Critical, Title: "The node cannot reach a control node", Evidence: effect})
	}
	for _, c := range u.Controls {
		switch {
		case c.GetFault() != "":
			u.add(&Finding{
				Kind: Replication, Subject: c.GetName(), Severity: Warning,
				Title: "Control node " + c.GetName() + " does not store changes", Evidence: c.GetFault(),
			})
		case hasRole(c) && !c.GetReachable():
			u.add(&Finding{
				Kind: Control, Subject: c.GetName(), Severity: Warning, Notice: true,
				Title: "Control node " + c.GetName() + " is unreachable", Evidence: c.GetAddress(),
			})
		}
	}
}

// checkQuorum reports the failed voters if the quorum would not survive another failure.
func (u *update) checkQuorum() {
	var voters int
	var failed []*operatorv1.ControlSummary
	for _, c := range u.Controls {
		if c.GetVoter() {
			voters++
		}
		if c.GetVoter() && (!c.GetReachable() || c.GetFault() != "") {
			failed = append(failed, c)
		}
	}
	working := voters - len(failed)
	if !u.IsLeader || working > voters/2+1 {
		return
	}

	for _, c := range failed {
		u.addAfter(quorumDelay, &Finding{
			Kind: QuorumAtRisk, Subject: c.GetName(), Severity: Warning,
			Title:    "One more failed control node would end the quorum",
			Evidence: fmt.Sprintf("%d of %d voters work", working, voters),
			Advice:   "repair " + c.GetName() + ", or stop it for good and run",
			Command:  "pyservectl control remove " + quote(c.GetName()),
		})
	}
}

func (u *update) checkStandby() {
	if u.Standby == "" {
		return
	}
	u.add(&Finding{
		Kind: RestoredCopy, Severity: Warning, Title: "This restored cluster is not in charge",
		Evidence: u.Standby, Command: "pyservectl cluster take-over",
		Advice: "to replace the original cluster, stop its control nodes and run",
	})
}

func (u *update) checkCertificates() {
	for _, row := range u.Certificates {
		var title, what string
		severity, expires := Warning, formatTime(row.GetExpires())
		switch state := row.CertificateState(); {
		case state == operatorv1.CertificateFailed:
			severity, title, what = Critical, "could not be issued", "could not be issued"
		case state == operatorv1.CertificateExpired:
			severity, title, what = Critical, "has expired", "expired at "+expires
		case state == operatorv1.CertificateExpiring, row.GetRenewalFailed():
			title, what = "expires soon", "expires at "+expires
		case state == operatorv1.CertificatePending && row.GetExpires() != nil: // nil during the first order
			title, what = "is not valid yet", "is not valid yet"
		default:
			continue
		}
		name := "serial " + row.GetSerial()
		if len(row.GetNames()) > 0 {
			name = row.GetNames()[0]
		}
		message := strings.TrimSuffix(fmt.Sprintf("the certificate for %s %s: %s", name, what, row.GetReason()), ": ")
		if row.GetCovered() {
			severity = Warning
		}
		u.add(&Finding{
			Kind: Certificate, Subject: name, Severity: severity, Notice: row.GetCovered(),
			Title: "The certificate for " + name + " " + title, Message: message,
			Evidence: certificateEvidence(row), Command: "pyservectl get certificates",
		})
	}
}

func certificateEvidence(row *operatorv1.CertificateSummary) string {
	if row.GetExpires() == nil {
		return row.GetReason()
	}
	return join("valid until "+formatTime(row.GetExpires()), row.GetReason())
}

// hostsURLDelay allows for a restart of the list's server.
const hostsURLDelay = 20 * time.Second

func (u *update) checkHostsURL() {
	if u.HostsURLFailure == "" {
		return
	}
	u.addAfter(hostsURLDelay, &Finding{
		Kind: HostsURLFailing, Severity: Warning, Title: "New customer domains get no certificate",
		Evidence: "ssl.acme.hosts_url: " + u.HostsURLFailure,
	})
}

func nodeFinding(n *operatorv1.NodeStatus, severity, what string) *Finding {
	f := &Finding{
		Kind: Node, Subject: n.GetName(), Severity: severity, Notice: true,
		Title: "Node " + n.GetName() + " " + what, Evidence: n.GetNote(),
	}
	f.Message = messageOf(f.GetTitle(), f.GetEvidence())
	if n.NodeState() != operatorv1.NodeReady {
		f.State = n.GetState()
	}
	if n.NodeState() == operatorv1.NodeDisconnected {
		f.Advice = "start the node on its machine, or check its log there; " + revokeAdvice(n.GetName())
	}
	return f
}

// revokeAdvice is not a finding's command, because revoking a node repairs nothing.
func revokeAdvice(node string) string {
	return "only if the machine is permanently gone, run pyservectl node revoke " + quote(node)
}

func (u *update) checkNodes() {
	if u.Status == nil {
		return
	}
	serving := 0
	for _, n := range u.Status.GetNodes() {
		report := func(delay time.Duration, severity, what string) {
			u.addAfter(delay, nodeFinding(n, severity, what))
		}
		switch n.NodeState() {
		case operatorv1.NodeReady:
			serving++
			switch {
			case n.GetNote() == "", n.GetGossip() != "alive": // checkGossip reports the note
			case n.GetRevision() < u.Status.GetRevision(), u.rollingOut() && !u.FailingOpen[n.GetName()]:
				report(updateDelay, Warning, "is behind")
			default:
				f := nodeFinding(n, Warning, "reports a problem")
				if u.FailingOpen[n.GetName()] {
					f.State = stateFailOpen
				}
				u.add(f)
			}
		case operatorv1.NodeDisconnected:
			report(0, Warning, "is disconnected")
		case operatorv1.NodeRejected:
			serving++
			report(0, Warning, "rejected the config")
		case operatorv1.NodeDraining:
			report(0, Info, "is draining")
		case operatorv1.NodeJoining:
			if u.Status.GetRevision() > 0 {
				report(0, Info, "is joining")
			}
		}
	}
	notice := func(kind, severity, title, detail string) {
		u.add(&Finding{Kind: kind, Severity: severity, Notice: true, Title: title, Evidence: detail})
	}
	switch {
	case u.Status.GetRevision() == 0:
		notice(NoConfig, Info, "No config has been applied yet", "run pyservectl apply FILE")
	case len(u.Status.GetNodes()) == 0:
		notice(NoNodes, Warning, "No node has enrolled yet", "run pyserve node --token-file join-token")
	case serving == 0:
		notice(NoNodes, Critical, "No connected node is ready", "disconnected nodes may still serve their last config")
	}
}

// missedDelay outlasts a node's reconnection.
const missedDelay = 5 * time.Second

func (u *update) checkMissed() {
	for _, name := range slices.Sorted(maps.Keys(u.Missed)) {
		u.addAfter(missedDelay, &Finding{
			Kind: NodeOutdated, Subject: name, Severity: Warning,
			Title:    "Node " + name + " has missed " + u.Missed[name],
			Evidence: "it may still serve what was replaced",
			Advice:   "start or reconnect the node; " + revokeAdvice(name),
		})
	}
}

func (u *update) checkConfigFiles() {
	for _, name := range slices.Sorted(maps.Keys(u.ConfigFiles)) {
		u.add(&Finding{
			Kind: ConfigFile, Subject: name, Severity: Warning, Title: "The config file on " + name + " is not applied",
			Evidence: u.ConfigFiles[name],
		})
	}
	for _, name := range slices.Sorted(maps.Keys(u.ConfigFileNotices)) {
		u.add(&Finding{
			Kind: ConfigFile, Subject: name, Severity: Info, Notice: true,
			Title: "The config file on " + name + " is not what is serving", Evidence: u.ConfigFileNotices[name],
		})
	}
}

// checkSites reports the nodes and control nodes that lack files of needed sites.
func (u *update) checkSites() {
	for _, name := range slices.Sorted(maps.Keys(u.NodeSites)) {
		if missing := u.NodeSites[name]; len(missing) > 0 {
			u.add(&Finding{
				Kind: SiteFilesMissing, Subject: name, Severity: Critical, Title: "Node " + name + " lacks site files",
				Evidence: join("requests for them get 500", describeMissing(missing)),
			})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(u.ControlSites)) {
		missing := u.ControlSites[name]
		if len(missing) == 0 {
			continue
		}
		f := &Finding{
			Kind: SiteNotReplicated, Subject: name, Severity: Warning, Title: "Control node " + name + " lacks site files",
			Evidence: join("keep the other control nodes' data directories", describeMissing(missing)),
		}
		if u.addAfter(time.Second, f); u.Now.Sub(u.next[key{f.Kind, name}].since) < replicationDelay {
			f.Severity, f.Notice = Info, true
		}
	}
}

// describeMissing explains why the first failed site is incomplete.
func describeMissing(missing []*sitev1.MissingSite) string {
	for _, m := range missing {
		if m.GetError() != "" {
			return "fetching them failed: " + m.GetError() + "; if no copy is left, apply the site's config again"
		}
	}
	return "it is fetching " + visible.Count(len(missing), "site")
}

func (u *update) checkNotes() {
	for _, kind := range slices.Sorted(maps.Keys(u.Failed)) {
		u.add(&Finding{
			Kind: CheckFailed, Subject: kind, Severity: Warning, Title: "Cannot check for " + kind,
			Evidence: u.Failed[kind].Error(),
		})
	}
	for _, note := range u.Status.GetNotes() {
		u.add(&Finding{Kind: Note, Severity: Info, Notice: true, Title: cmp.Or(note, "Note"), Message: note})
	}
}
