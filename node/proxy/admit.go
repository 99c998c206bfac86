package proxy

import (
	"net/http"

	"github.com/pyserve/pyserve/node/wire/http1"
)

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
