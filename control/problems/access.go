package problems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// checkCRLs reports expired revocation lists. Nodes still enforce them.
func (u *update) checkCRLs() {
	if u.Config == nil {
		return
	}
	for i, rule := range u.Config.Listener.GetClientAuthRules() {
		end := time.Unix(rule.GetCrlExpires(), 0)
		if rule.GetCrlExpires() == 0 || !u.Now.After(end) {
			continue
		}
		key := fmt.Sprintf("ssl.client_auth[%d].crl_file", i)
		message := fmt.Sprintf("the CRL in %s expired at %s and may lack later revocations: apply the CA's current CRL",
			key, end.UTC().Format(time.RFC3339))
		u.add(&Finding{
			Kind: Certificate, Subject: key, Severity: Warning,
			Title: "A certificate revocation list has expired", Evidence: message, Message: message,
			State: stateCRL,
		})
	}
}

// checkLogins reports the routes on which most of the latest logins have failed, until two in a row succeed.
func (u *update) checkLogins() {
	byRoute := map[string][]*fleetv1.Login{}
	for _, l := range u.Logins {
		byRoute[l.GetRoute()] = append(byRoute[l.GetRoute()], l)
	}

	for _, route := range slices.Sorted(maps.Keys(byRoute)) {
		logins := byRoute[route]
		slices.SortStableFunc(logins, func(a, b *fleetv1.Login) int {
			return cmp.Compare(a.GetTime(), b.GetTime())
		})
		logins = logins[max(len(logins)-model.RecentLogins, 0):]

		failed, last := 0, 0
		for i, l := range logins {
			if l.GetFailure() != "" {
				failed, last = failed+1, i
			}
		}
		if 2*failed <= model.RecentLogins || last < len(logins)-2 {
			continue
		}
		u.add(&Finding{
			Kind: LoginFailing, Subject: route, Routes: []string{route}, Severity: Critical,
			Title:    "Logins to route " + route + " are failing",
			Evidence: fmt.Sprintf("%d of the last %d failed: %s", failed, len(logins), logins[last].GetFailure()),
		})
	}
}

// checkLockouts reports the routes whose changed restrictions reject nearly all requests.
func (u *update) checkLockouts(w *operatorv1.RolloutStatus) {
	for _, route := range w.GetLockedOut() {
		f := &Finding{
			Kind: LockedOut, Subject: route, Routes: []string{route}, Severity: Critical,
			Since: w.GetLockedOutSince(), Requests: u.Traffic.GetRoutes()[route].GetRequests(),
			Title: "Route " + route + " rejects nearly all requests",
			Evidence: "an access rule or rate limit has changed; if that is intended, run " +
				"pyservectl rollout promote" + teamFlag(w.GetTeam()),
			Revision: w.GetRevision(),
		}
		if u.age(w.GetLockedOutSince()) > trendLifetime {
			f.Severity, f.Notice = Warning, true
		}
		u.add(f)
	}
}
