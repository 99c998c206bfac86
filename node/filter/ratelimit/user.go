package ratelimit

import (
	"errors"
	"hash/maphash"
	"net/http"

	"github.com/pyserve/pyserve/node/filter"
)

// A limit whose key is the user has two steps. Before auth, the Filter limits the requests that auth rejects, by
// address and per node. After auth, the UserFilter counts the others.

// UserFilter counts requests once auth has admitted them.
type UserFilter struct{ limit *Filter }

// AfterAuth returns the filter that must follow auth, the route's authentication filter. It returns nil if the key
// is not the user.
func (f *Filter) AfterAuth(auth filter.Restriction) *UserFilter {
	if f.logins == nil {
		return nil
	}
	f.auth = auth
	return &UserFilter{f}
}

// FilterRequest counts the request, and rejects it if it exceeds the user's limit.
func (u *UserFilter) FilterRequest(c *filter.Context) *filter.Response { return u.limit.count(c) }

// SkipReason implements [filter.Explainer].
func (u *UserFilter) SkipReason(c *filter.Context) string { return u.limit.SkipReason(c) }

// CheckGuess and CountGuess implement [filter.Limiter]. Guesses are limited before auth.
func (u *UserFilter) CheckGuess(*filter.Context) *filter.Response { return nil }
func (u *UserFilter) CountGuess(c *filter.Context)                { u.limit.CountGuess(c) }

var errLogins = errors.New("too many failed logins from the client's address")

// checkLogins rejects a request whose address has exceeded the limit. It also rejects valid credentials, since the
// response would otherwise reveal a correct guess.
func (f *Filter) checkLogins(c *filter.Context) *filter.Response {
	v, now := filter.State[verdict](c), Clock(c.Start)
	failed, anonymous := loginKeys(c)
	state, ok := f.logins.Check(failed, now, func() bool { return f.mayGuess(c) })
	if ok {
		state, ok = f.logins.Check(anonymous, now, func() bool { return f.isAnonymous(c) })
	}
	if v.authenticating = ok; ok {
		return nil
	}
	v.Result = state
	return v.reject(c, errLogins)
}

// countLogin counts a request that auth has ended with r, if r rejects it.
func (f *Filter) countLogin(c *filter.Context, r *filter.Response) {
	filter.State[verdict](c).authenticating = false
	switch failed, anonymous := loginKeys(c); {
	case r.Status < http.StatusBadRequest && r.Err == nil: // a step of a login flow
	case r.Status >= http.StatusInternalServerError: // the credentials were not checked
	case f.isAnonymous(c):
		f.logins.Charge(anonymous, Clock(c.Start))
	case f.mayGuess(c):
		f.logins.Charge(failed, Clock(c.Start))
	}
}

// mayGuess reports whether a request's credentials could be a guess. A session cookie cannot be.
func (f *Filter) mayGuess(c *filter.Context) bool {
	_, hasSessions := f.auth.(filter.LoginFilter)
	return !hasSessions || string(c.Target.Path) == filter.CallbackPath
}

func (f *Filter) isAnonymous(c *filter.Context) bool {
	if login, ok := f.auth.(filter.LoginFilter); ok {
		return login.IsAnonymous(c)
	}
	return filter.LacksCredentials(f.auth, c)
}

// loginKeys returns the keys of the client's address. Requests without credentials are counted separately, so that
// they cannot lock out the users who share their address.
func loginKeys(c *filter.Context) (failed, anonymous uint64) {
	failed = maphash.Bytes(keySeed, appendAddress(make([]byte, 0, 8), c.Client.RealIP))
	return failed, ^failed
}
