package proxy

import (
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
)

// sampleRequest records the request for `pyservectl plan` if it is selected for sampling.
func (rec *recorder) sampleRequest() {
	mark := &rec.sampledUnrouted
	if rec.route != nil {
		mark = &rec.route.sampled
	}
	if choice := rec.sample.Pick(mark, rec.shard, rec.result.begun); choice.Kept() {
		key := rec.key()
		rec.sample.Keep(choice, rec.result.begun, key.Append(make([]byte, 0, 256)))
	}
}

// key returns the parts of the request that routes can match.
func (rec *recorder) key() recentrequests.Key {
	r := &rec.Request
	k := recentrequests.Key{
		Listener: []byte(rec.table.Listener), Method: r.MethodName(), Announced: cors.Announced(r),
		Host: rec.ctx.Target.Host, Path: rec.ctx.Target.Path, Encrypted: rec.forwardedHTTPS(),
	}
	for i := range r.Len() {
		k.AddField(rec.table.Sampled, r.Name(i), r.Value(i))
	}
	query, _ := r.Query()
	k.AddQuery(rec.table.Sampled, query)
	return k
}
