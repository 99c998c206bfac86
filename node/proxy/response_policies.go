package proxy

import (
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/filter/compression"
)

// sendResponse sends the response in x.Response to the client, with what the route's policies make of its body.
func (x *Exchange) sendResponse() *Failure {
	if x.route.compression != nil && (x.route.errorPages == nil || !x.route.errorPages.Backend || x.Response.Status < 400) {
		if coding := x.selectCoding(); coding != 0 {
			var encoder budget.Claim
			defer encoder.Release()
			if encoder.Grow(x.owner(), budget.Encoders, compression.Memory(coding)+backendBufferSize) {
				return x.sendCompressed(coding)
			}
		}
	}
	return x.relay()
}
