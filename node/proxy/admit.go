package proxy

import (
	"net/http"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// admission is a policy that can end a request before a backend is selected.
type admission struct {
	// policy is its key in the config file.
	policy string
	// apply returns why the request is refused. It can also respond itself, as to a preflight; then a response was sent when it returns.
	apply func(*Exchange) *Failure
	// effect says why `pyservectl explain` must not call apply. Empty: it can.
	effect string
}

// admissionOf returns the policies of a route that can end a request. Their order is the same for all routes: ip, cors, rate_limit, auth,
// rewrite. Addresses come first, because they cost least and because nothing may be learned from a refused address. Browsers send
// preflights without credentials, so cors comes before auth. The rate limit comes before auth as well: it limits attempts to guess a
// password. A path is rewritten last, so that the other policies see what the client has sent.
func admissionOf(r *Route) (list []admission) {
	if r.access.Addresses != nil {
		list = append(list, admission{policy: "ip", apply: (*Exchange).checkAddress})
	}
	if r.cors != nil {
		list = append(list, admission{policy: "cors", apply: (*Exchange).respondToPreflight})
	}
	if r.rate != nil {
		list = append(list, admission{policy: "rate_limit", apply: (*Exchange).checkRate, effect: "it counts requests"})
	}
	if r.access.Auth != nil {
		a := admission{policy: "auth", apply: (*Exchange).authenticate}
		if r.access.Auth.UsesService() {
			a.effect = "the authentication service decides"
		}
		list = append(list, a)
	}
	if r.rules.ForwardPath != nil || r.rules.Target != nil {
		list = append(list, admission{policy: "rewrite", apply: (*Exchange).rewriteTarget})
	}
	return list
}

// admit applies the route's policies in their order. It returns the failure of the first one that refuses the request. If one has
// responded itself, a response was sent, and the failure is nil.
func (x *Exchange) admit() *Failure {
	for i := range x.route.admission {
		if f := x.route.admission[i].apply(x); f != nil || x.result.headSent {
			if f != nil && f.setting == "" {
				f.setting = x.route.admission[i].policy
			}
			return f
		}
	}
	return nil
}

// errLengthOverLimit is the result of checkHead for a Content-Length above the route's limit. It must not be modified.
var errLengthOverLimit = refused(http.StatusRequestEntityTooLarge, tooLong, http1.BodyTooLong)

// checkHead refuses an admitted request whose head shows that it cannot be forwarded. Explain calls it too, so it must not
// count anything or read the body.
func (x *Exchange) checkHead() *Failure {
	if limit := x.bodyLimit(); limit > 0 && x.Request.ContentLength > limit {
		return errLengthOverLimit
	}
	if x.route.grpcWeb {
		return x.checkWebCall()
	}
	return nil
}

// bodyLimit returns the maximum size of the request body in bytes, or 0 if there is no limit.
func (x *Exchange) bodyLimit() int64 {
	r := x.route
	if r.buffering > 0 && !x.target.upgrade && (r.maxBody == 0 || r.buffering < r.maxBody) {
		return r.buffering
	}
	return r.maxBody
}

// admitted adds the route's policies, and applies those without effects until one ends the request.
func (e *Explanation) admitted(x *Exchange) *Failure {
	var refusal *Failure
	for _, a := range x.route.admission {
		e.Admission = append(e.Admission, a.policy)
		why := a.effect
		if a.policy == "ip" && !x.client.RealIP.IsValid() {
			why = "the client's address is unknown: add -H 'X-Forwarded-For: ADDRESS'"
		}
		if e.EndedBy != "" {
			continue
		}
		if a.policy == "auth" && why == "" && x.hasCredentials() && !x.explained.allow() {
			why = "this node checks at most 10 passwords, keys and tokens a minute for explain"
		}
		if why != "" {
			e.Open = append(e.Open, a.policy+" was not applied, because "+why)
			continue
		}
		if refusal = a.apply(x); refusal != nil || x.result.headSent {
			e.EndedBy = a.policy
		}
	}
	if refusal == nil && e.EndedBy != "" {
		e.Status, e.Sentence = x.result.status, "The proxy itself responds."
	}
	return refusal
}
