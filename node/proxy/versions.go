package proxy

import (
	"bytes"
	"net/http"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// During a deploy, a page from one version may name assets that the other version lacks. A request that
// misses is therefore repeated on the other version. Splitting by client would not work for clients
// behind one address, and would give a single busy client no canary.

// otherVersion returns the endpoint on which to repeat the request, or nil. f is the last attempt's
// failure, or nil. If the result is non-nil, it has discarded the response.
func (fw *forwarder) otherVersion(f *Failure) *upstream.Backend {
	if f != nil || !fw.selection.Pool.HasCanary() || fw.attempt.switched || !fw.missed() {
		return nil
	}
	r := &fw.req.Request
	if r.Method != http1.GET && r.Method != http1.HEAD || fw.upload.started || fw.attempt.private ||
		fw.req.route.retries.ForbidsRetries() || !fw.canRepeat(nil) {
		return nil
	}

	missed, target := fw.attempt.backend, fw.selection.Target
	other := fw.selection.OtherVersion(missed)
	if other == nil || !fw.prepareRetry(nil) {
		fw.selection.Cancel(target)
		return nil
	}

	fw.attempt.switched = isAsset(fw.req.ctx.Target.Path) // see countResponse
	fw.recordAttempt(missed, nil)
	fw.attempt.switched = true
	fw.attempt.declines.attempts++ // not counted as a retry
	return other
}

// missed reports whether the backend lacks the requested resource. The server of a single-page
// application responds with its index instead of 404.
func (fw *forwarder) missed() bool {
	const html = "text/html"
	kind := fw.response.Get(http1.ContentType)
	return fw.response.Status == http.StatusNotFound || fw.response.Status == http.StatusOK &&
		http1.EqualFold(kind[:min(len(kind), len(html))], html) && isAsset(fw.req.ctx.Target.Path)
}

var assetExtensions = []string{
	"js", "mjs", "css", "map", "json", "wasm", "woff", "woff2", "ttf", "otf",
	"svg", "png", "jpg", "jpeg", "gif", "webp", "avif", "ico",
}

func isAsset(path []byte) bool {
	extension := path[bytes.LastIndexByte(path, '.')+1:]
	return slices.ContainsFunc(assetExtensions, func(e string) bool { return http1.EqualFold(extension, e) })
}

// countResponse counts an attempt that got a response. A repeated request counts only if it shows
// something about a version: an asset that only one has does not, unless a replaced member must still
// serve it, and a second 404 does not.
func (fw *forwarder) countResponse(b *upstream.Backend, status int, took time.Duration) {
	if fw.attempt.switched && status < http.StatusInternalServerError {
		state, _ := b.Listed()
		if status == http.StatusNotFound || isAsset(fw.req.ctx.Target.Path) && state != model.EndpointPending {
			return
		}
	}
	b.Attempts.Ended(fw.client.shard, status, took)
}
