package proxy

import (
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
)

// sampleRequest keeps the key of the request for `pyservectl plan`, if the sample chooses it.
func (x *Exchange) sampleRequest() {
	mark := &x.sampledUnrouted
	if x.route != nil {
		mark = &x.route.sampled
	}
	if choice := x.sample.Pick(mark, x.shard, x.result.begun); choice.Kept() {
		x.sample.Keep(choice, x.result.begun, x.key().Append(nil))
	}
}

// key returns what routes can ask about the request.
func (x *Exchange) key() *recentrequests.Key {
	r := &x.Request
	k := &recentrequests.Key{
		Listener: []byte(x.table.Listener), Method: r.MethodName(), Announced: cors.Announced(r),
		Host: x.ctx.Target.Host, Path: x.target.path, Encrypted: x.cameEncrypted(),
	}
	for i := range r.Len() {
		k.AddField(x.table.Asked, r.Name(i), r.Value(i))
	}
	query, _ := r.Query()
	k.AddQuery(x.table.Asked, query)
	return k
}
