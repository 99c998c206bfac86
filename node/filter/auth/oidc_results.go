package auth

import (
	"maps"
	"slices"
	"sync"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// loginResult is how a login has ended, as a metric label.
type loginResult string

const (
	succeeded        loginResult = "success"
	forbiddenAccount loginResult = "forbidden" // the login worked, but the route does not admit the user

	// Any visitor can cause these.
	invalidCallback loginResult = "invalid_callback"
	denied          loginResult = "denied"
	codeRejected    loginResult = "code_rejected"

	// The provider or the settings cause these.
	providerFailed  loginResult = "provider_failed"
	clientRejected  loginResult = "client_rejected"
	invalidIDToken  loginResult = "invalid_token"
	sessionTooLarge loginResult = "session_too_large"
)

// loginLog holds the results of a route's logins, across revisions.
type loginLog struct {
	mu     sync.Mutex // guards the fields below
	counts map[string]uint64
	policy *oidcPolicy      // the settings of the recent logins
	recent []*fleetv1.Login // oldest first, without the route
}

// Inherit implements [filter.Inheritor].
func (o *OIDC) Inherit(previous filter.Filter) {
	if old, ok := previous.(*OIDC); ok {
		o.log = old.log
	}
}

// record counts a login. failure is empty if it has worked.
func (o *OIDC) record(c *filter.Context, result loginResult, failure string) {
	l := o.log
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.counts == nil {
		l.counts = map[string]uint64{}
	}
	l.counts[string(result)]++
	if result == invalidCallback || result == denied || result == codeRejected {
		return
	}

	if l.policy != o.oidcPolicy {
		l.policy, l.recent = o.oidcPolicy, nil
	}
	l.recent = append(l.recent, &fleetv1.Login{Time: c.Start.UnixMilli(), Failure: failure})
	l.recent = l.recent[max(len(l.recent)-model.RecentLogins, 0):]
}

// Counts returns the number of the route's logins by result.
func (o *OIDC) Counts() map[string]uint64 {
	o.log.mu.Lock()
	defer o.log.mu.Unlock()
	return maps.Clone(o.log.counts)
}

// Recent returns the latest logins with the current settings, except those that a visitor has spoiled.
// The caller must not modify them.
func (o *OIDC) Recent() []*fleetv1.Login {
	o.log.mu.Lock()
	defer o.log.mu.Unlock()
	if o.log.policy != o.oidcPolicy {
		return nil
	}
	return slices.Clone(o.log.recent)
}
