package files

import (
	"encoding/hex"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// precompressed lists the suffixes and content codings of precompressed files, in order of preference.
var precompressed = [...]struct {
	suffix string
	coding compression.Coding
}{
	{".br", resourcev1.Coding_CODING_BR}, {".zst", resourcev1.Coding_CODING_ZSTD}, {".gz", resourcev1.Coding_CODING_GZIP},
}

// codings is a set of indexes into precompressed, one bit each.
type codings uint8

// negotiators holds a content negotiation policy for each combination of available precompressed files.
type negotiators [1 << len(precompressed)]*compression.Policy

func newNegotiators() (all negotiators) {
	for set := range all {
		offered := &resourcev1.Compression{}
		for i, p := range precompressed {
			if set&(1<<i) != 0 {
				offered.Algorithms = append(offered.Algorithms, p.coding)
			}
		}
		all[set] = compression.New(offered)
	}
	return all
}

// openSibling replaces q.file with the precompressed sibling that the client prefers, and returns its coding, or 0.
func (s *Server) openSibling(c *filter.Context, q *request, v volume) (compression.Coding, error) {
	coding := s.library.negotiators[q.file.siblings].Select(c.Request)
	for _, p := range precompressed {
		if p.coding != coding {
			continue
		}
		q.name = append(q.name, p.suffix...)
		found, err := v.open(q)
		if q.name = q.name[:len(q.name)-len(p.suffix)]; found {
			return coding, nil
		}
		return 0, err
	}
	return 0, nil
}

// respond serves q.file.
func (s *Server) respond(c *filter.Context, q *request, v volume) *filter.Response {
	if !isRead(c.Request) {
		r := c.Reject(http.StatusMethodNotAllowed, "Files support only GET and HEAD.", nil)
		r.Header.Add("Allow", "GET, HEAD")
		return r
	}
	var ranges []byte
	if c.Request.Method == http1.GET { // RFC 9110 section 14.2
		ranges = c.Request.EndToEnd("range")
	}
	varies := q.file.siblings != 0
	var coding compression.Coding
	if varies && ranges == nil { // clients expect offsets into the uncompressed file
		var err error
		if coding, err = s.openSibling(c, q, v); err != nil {
			return readError(c, err)
		}
	}
	if q.file.disk != nil {
		if err := s.library.digests.fill(&q.file); err != nil {
			return readError(c, err)
		}
		if q.file.modified.After(c.Start) { // RFC 9110 section 8.8.2.1
			q.file.modified = c.Start
		}
	}
	var space [2*tagBytes + 2]byte
	tag := append(hex.AppendEncode(append(space[:0], '"'), q.file.sum[:tagBytes]), '"')
	kind := mediaType(q.name)
	var r *filter.Response
	switch status := checkPreconditions(c.Request, tag, q.file.modified); status {
	case http.StatusPreconditionFailed:
		return c.Reject(status, "The file does not meet the request's precondition.", nil)
	case http.StatusNotModified:
		r = c.Stream(status, nil, 0) // streamed, so that the compression filter restores its tag
	default:
		if err := s.openBody(q); err != nil {
			return readError(c, err)
		}
		if ranges != nil && ifRangeHolds(c.Request, tag, q.file.modified) {
			r = respondRanges(c, &q.body, ranges, kind)
		}
		if r == nil {
			r = c.Stream(http.StatusOK, &q.body, q.file.size)
			r.Header.Add("Content-Type", kind)
			r.Header.Add("Accept-Ranges", "bytes")
		}
		if r.Kind == filter.Error {
			return r
		}
		if coding != 0 {
			r.Header.Add("Content-Encoding", compression.Name(coding))
		}
	}
	h := &r.Header
	h.AddBytes("ETag", tag)
	if !q.file.modified.IsZero() {
		h.Buf = append(q.file.modified.UTC().AppendFormat(append(h.Buf, "Last-Modified: "...), http.TimeFormat), "\r\n"...)
	}
	if value := s.cacheControl(q.name, kind); value != "" {
		h.Add("Cache-Control", value)
	}
	if varies {
		h.Add("Vary", "Accept-Encoding")
	}
	return r
}

// respondNotFound serves q.file with status 404. Preconditions and ranges apply only to successful responses (RFC 9110
// sections 13.2.1 and 14.2). So does cache_control, because the missing file may exist after the next apply.
func (s *Server) respondNotFound(c *filter.Context, q *request, _ volume) *filter.Response {
	if err := s.openBody(q); err != nil {
		return readError(c, err)
	}
	r := c.Stream(http.StatusNotFound, &q.body, q.file.size)
	r.Header.Add("Content-Type", mediaType(q.name))
	r.Header.Add("Cache-Control", "no-cache")
	return r
}

// tagBytes is the length of the hash prefix in an entity tag.
const tagBytes = 16

func (s *Server) cacheControl(name []byte, kind string) string {
	for _, rule := range s.settings.GetCacheControl() {
		if site.Match(strings.TrimPrefix(rule.GetPattern(), "/"), name) {
			return rule.GetValue()
		}
	}
	if kind == htmlType {
		return "no-cache"
	}
	return ""
}

func (s *Server) openBody(q *request) (err error) {
	q.body = body{file: q.file.disk, end: q.file.size}
	if q.file.disk != nil {
		return nil
	}
	if q.body.object, err = s.library.objects.acquire(q.file.sum, q.file.size); err == nil {
		q.body.file, q.body.data = q.body.object.file, q.body.object.data
	}
	return err
}

// body is a section of a file. It implements [filter.FileReader].
type body struct {
	file        *os.File // nil if the content is in data
	data        []byte
	offset, end int64
	object      *object // the owner of file or data, or nil for node_dir
}

func (b *body) Read(p []byte) (n int, err error) {
	if b.offset >= b.end {
		return 0, io.EOF
	}
	if p = p[:min(int64(len(p)), b.end-b.offset)]; b.file == nil {
		n = copy(p, b.data[b.offset:])
	} else if n, err = b.file.ReadAt(p, b.offset); err == io.EOF {
		err = io.ErrUnexpectedEOF // the file was truncated
	}
	b.offset += int64(n)
	return n, err
}

// maxHotFile is the maximum size of an already open local file that is assumed to be in the page
// cache. If the assumption is wrong, the read stalls a processor for one short disk access.
const maxHotFile = 256 << 10

func (b *body) File() (_ *os.File, offset int64, hot bool) {
	o := b.object
	return b.file, b.offset, o != nil && o.local && o.reused.Load() && b.end <= maxHotFile
}

// Close does nothing: the request's state owns the file.
func (b *body) Close() error { return nil }
