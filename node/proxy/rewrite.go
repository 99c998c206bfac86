package proxy

import (
	"bytes"
	"errors"
	"net/http"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/route"
	"github.com/pyserve/pyserve/node/wire/http1"
)

var errRewritten = errors.New("the path that would be forwarded is not in normal form")

// rewriteTarget makes the path and query to forward. The parts of the path are in normal form, but their combination may not be: a group can be
// half of a percent-encoding, or dots that become a segment of their own ("/a../b"). Such a request is refused rather than corrected,
// since the backend would get a path that neither client nor operator has written.
func (x *Exchange) rewriteTarget() *filter.Response {
	t, rules := &x.target, &x.route.rules
	made := rules.AppendPath(t.rewritten[:0], t.routed[t.stripped:], &x.variables)
	if len(made) == 0 {
		made = append(made, '/')
	}
	end := len(made)
	if rules.Target != nil && rules.Target.ChangesQuery() {
		query, _ := x.Request.Query()
		made = rules.Target.AppendQuery(made, query, &x.variables)
	}
	if t.rewritten = made; len(made) > http1.MaxTarget {
		return x.ctx.Reject(http.StatusRequestURITooLong, "The path or query is too long with what the route adds to it.", nil)
	}
	t.forward, t.query = made[:end:end], made[end:]
	if !isNormal(t.forward) {
		return x.ctx.Reject(http.StatusBadRequest, "The path of the request is not valid.", errRewritten)
	}
	if rules.ChangesPath() {
		x.findPrefixes()
	}
	return nil
}

func isNormal(path []byte) bool {
	normal, err := route.NormalizePath(nil, path)
	return err == nil && bytes.Equal(normal, path)
}

// findPrefixes compares the client's path with the forwarded one. They often differ only in how they begin, and URLs of the backend then have a
// public form.
func (x *Exchange) findPrefixes() {
	t := &x.target
	same := commonSegments(t.routed, t.forward)
	public, mount := t.routed[:len(t.routed)-same], t.forward[:len(t.forward)-same]
	if same == 0 { // such as "/api" for "/"
		public, mount = bytes.TrimSuffix(public, rootPath), bytes.TrimSuffix(mount, rootPath)
	}
	t.prefix, t.mount, t.sentPrefix = public, mount, nil
	if len(mount) > 0 || len(public) == 0 {
		return // there is no prefix with which the backend's paths would be public
	}
	// A rewritten path can end like the client's by chance.
	if sample, ok := x.forwardedFor(append(bytes.Clone(public), samplePath...)); ok && string(sample) == samplePath {
		t.sentPrefix = t.prefix
	}
}

const samplePath = "/x"

// commonSegments returns the length of the longest end that two paths have in common and that begins with a slash.
func commonSegments(a, b []byte) (same int) {
	for n := 1; n <= min(len(a), len(b)) && a[len(a)-n] == b[len(b)-n]; n++ {
		if a[len(a)-n] == '/' {
			same = n
		}
	}
	return same
}

// forwardedFor returns the path that the backend would get for another path of this route. It returns false if the route does not forward the
// path.
func (x *Exchange) forwardedFor(public []byte) ([]byte, bool) {
	prefix, rules := x.route.prefix[:x.target.stripped], &x.route.rules
	if len(public) < len(prefix) || string(public[:len(prefix)]) != prefix || !rules.Matches(public) {
		return nil, false
	}
	made := rules.AppendPath(nil, public[len(prefix):], x.variables.For(public))
	if len(made) == 0 {
		made = rootPath
	}
	return made, isNormal(made)
}
