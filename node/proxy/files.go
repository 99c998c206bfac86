package proxy

import (
	"bytes"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/source/files"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// FileSection is the position of a response body in a file.
type FileSection struct {
	File   *os.File // nil if the body is not a file
	Offset int64
	Hot    bool // see [filter.FileReader]
}

// prepareFile reads a small file body into the buffer, so that it is sent with the head. A large file is passed
// to the front end in out.File, for use with sendfile.
func (x *Exchange) prepareFile(r *filter.Response, out *Response) *Failure {
	reader, ok := r.Reader.(filter.FileReader)
	if !ok || out.Framing == http1.None || r.Length == 0 || x.Watch == nil { // Explain has no Watch
		return nil
	}
	if r.Length > int64(len(out.Body.Buffer().Free())) {
		if f := x.claims.claimRequest(false); f != nil { // slow downloads can accumulate
			return f
		}
	}
	if file, offset, hot := reader.File(); file != nil && r.Length > maxCopiedFile {
		out.File = FileSection{file, offset, hot}
		return nil
	}
	return out.Body.Fill()
}

// maxCopiedFile is the largest file size for which a buffered copy is cheaper than sendfile.
const maxCopiedFile = 16 << 10

// Files returns the route's file source, or nil.
func (r *Route) Files() *files.Server { return r.files }

// MayServeHost reports whether the route matches a host, or a part of a wildcard. "" stands for all hosts.
func (r *Route) MayServeHost(host string) bool {
	if r.hosts == "" || host == "" {
		return true
	}
	return slices.ContainsFunc(strings.Split(r.hosts, ","), func(own string) bool {
		a, b := []string{own}, []string{host}
		return model.CoversHosts(a, b) || model.CoversHosts(b, a)
	})
}

// filePath returns path as a file source interprets it, or nil if path has no percent-encoding. Routing
// distinguishes "%40" from "@", but both name the same file.
func filePath(path []byte) []byte {
	if bytes.IndexByte(path, '%') < 0 {
		return nil
	}
	decoded, err := url.PathUnescape(string(path))
	if err != nil {
		return nil
	}
	var out []byte
	for _, c := range []byte(decoded) {
		if c <= ' ' || c >= 0x7F || c == '%' || c == '?' || c == '#' {
			out = append(out, '%', upperHex[c>>4], upperHex[c&15])
		} else if c != '/' || !bytes.HasSuffix(out, rootPath) {
			out = append(out, c)
		}
	}
	out, _ = route.NormalizePath(nil, out)
	return out
}

const upperHex = "0123456789ABCDEF"
