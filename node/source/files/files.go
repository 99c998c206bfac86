// Package files implements the files option. It serves the sites of a revision from the node's site store, and
// directories on the node's disk. It does not fetch sites; package agent does that before a revision is
// compiled.
package files

import (
	"bytes"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Server serves the files of one route.
type Server struct {
	library  *Library
	settings *resourcev1.Files
	match    resourcev1.PathMatch
	keep     time.Duration // see Files.keep_previous
	hosts    []string      // the route's host patterns
	prefix   string        // the public path of the root, with a trailing slash; empty if paths are rewritten
	scope    string        // a prefix of all paths that the route matches
	mounts   []mount       // in search order
}

// mount is a site or directory served under the route's path.
type mount struct {
	volume
	// key identifies the mount across revisions, and id identifies the mounted site. Both are empty for a
	// node_dir mount.
	key string
	id  site.ID
	// alias is an optional prefix of request paths.
	alias string
}

// A volume is an uploaded site or a directory.
type volume interface {
	// open sets q.file to the regular file q.name, and reports whether it exists.
	open(q *request) (bool, error)
}

// file describes the file selected for a request.
type file struct {
	size     int64
	sum      site.Sum  // source of the entity tag
	modified time.Time // zero for an uploaded site
	siblings codings   // the precompressed siblings that exist
	disk     *os.File  // nil for an uploaded site
	version  version   // set with disk
}

// request is the per-request state.
type request struct {
	path []byte // decoded, without a leading slash
	name []byte // the file's path in its volume
	root *os.Root
	file file
	body body
}

func (q *request) Reset() {
	q.closeFile()
	if q.root != nil {
		q.root.Close()
	}
	if q.body.object != nil {
		q.body.object.release()
	}
	*q = request{path: q.path[:0], name: q.name[:0]}
}

func (q *request) closeFile() {
	if q.file.disk != nil {
		q.file.disk.Close()
	}
	q.file = file{}
}

// Serve implements [source.Responder].
func (s *Server) Serve(c *filter.Context) *filter.Response {
	target := c.Target.Rewritten
	if target == nil {
		target = c.Target.Routed[c.Target.Stripped:]
	}
	q := filter.State[request](c)
	var valid bool
	if q.path, valid = s.appendDecoded(q.path, target); valid {
		switch v, isDir, err := s.find(q); {
		case err != nil:
			return readError(c, err)
		case v != nil && isDir && isRead(c.Request) && s.lacksSlash(&c.Target, target):
			return redirectToDirectory(c)
		case v != nil:
			return s.respond(c, q, v)
		}
	}
	r := s.serveMissing(c, q, target, valid)
	if s.settings.GetSpa() {
		r.Header.Add("Vary", "Accept, Sec-Fetch-Mode, Upgrade-Insecure-Requests")
	}
	return r
}

func isRead(r *http1.Request) bool { return r.Method == http1.GET || r.Method == http1.HEAD }

// lacksSlash reports whether a request for a directory must be redirected. target is the stripped or rewritten path.
func (s *Server) lacksSlash(t *filter.Target, target []byte) bool {
	if s.match == resourcev1.PathMatch_PATH_MATCH_EXACT || bytes.HasSuffix(t.Path, slash) {
		return false // an exact route would not match the redirect's target
	}
	// If the whole path is the prefix, a rewrite turns the empty remainder into "/".
	isPrefix := t.Stripped == len(t.Routed) || len(t.SentPrefix) == len(t.Routed)
	return !bytes.HasSuffix(target, slash) || isPrefix && s.match != resourcev1.PathMatch_PATH_MATCH_REGEX
}

var slash = []byte("/")

func readError(c *filter.Context, err error) *filter.Response {
	if os.IsPermission(err) {
		return c.Reject(http.StatusForbidden, "The file cannot be read.", err)
	}
	return c.Reject(http.StatusInternalServerError, "The file cannot be read.", err)
}

// appendDecoded decodes a normalized path and drops its empty segments. It reports false if no visible file can
// have this path. An encoded slash is not a separator: routing did not treat it as one.
func (s *Server) appendDecoded(out, target []byte) (_ []byte, valid bool) {
	hidden := false
	for segment := range bytes.SplitSeq(target, slash) {
		if len(segment) == 0 {
			continue
		}
		start := len(out)
		if bytes.IndexByte(segment, '%') < 0 {
			out = append(out, segment...)
		} else if text, err := url.PathUnescape(string(segment)); err == nil && !strings.ContainsAny(text, "/\x00") {
			out = append(out, text...)
		} else {
			return out, false
		}
		if len(out) > site.MaxPathBytes {
			return out[:0], false
		}
		hidden = hidden || out[start] == '.' && site.IsHidden(string(out[start:]))
		out = append(out, '/')
	}
	if len(out) > 0 && !bytes.HasSuffix(target, slash) {
		out = out[:len(out)-1]
	}
	return out, !hidden || site.AllowedHidden(s.settings.GetAllowHidden()).Includes(string(out))
}

// find searches the active revision's files, then the files of the previous and the upcoming revision. isDir
// reports whether the path names a directory, in which case its index file was opened. The returned volume is
// nil if there is no such file.
func (s *Server) find(q *request) (_ volume, isDir bool, err error) {
	for _, m := range s.mounts {
		if found, isDir, err := s.findIn(m.volume, m.alias, q); found || err != nil {
			return m.volume, isDir, err
		}
	}
	for _, m := range s.mounts {
		for _, t := range s.library.history.neighbors(m.key, s.keep) {
			if t == nil {
				continue
			}
			if found, isDir, _ := s.findIn(t, m.alias, q); found {
				return t, isDir, nil
			}
		}
	}
	return nil, false, nil
}

func (s *Server) findIn(v volume, alias string, q *request) (found, isDir bool, err error) {
	q.name = append(q.name[:0], bytes.TrimPrefix(q.path, []byte(alias))...)
	if len(q.name) > 0 && !bytes.HasSuffix(q.name, slash) {
		if found, err := v.open(q); found || err != nil {
			return found, false, err
		}
		end := len(q.name)
		for _, extension := range s.settings.GetExtensions() {
			q.name = append(q.name[:end], extension...)
			if found, err := v.open(q); found || err != nil {
				return found, false, err
			}
		}
		q.name = append(q.name[:end], '/')
	}
	q.name = append(q.name, s.settings.GetIndex()...)
	found, err = v.open(q)
	return found, true, err
}

// Aliases returns the paths of the files that the extensions setting may serve for a path without a known media type.
func (s *Server) Aliases(path []byte) (aliases [][]byte) {
	for _, extension := range s.settings.GetExtensions() {
		if len(path) > 0 && !bytes.HasSuffix(path, slash) && mediaType(path) == unknownType {
			aliases = append(aliases, slices.Concat(path, []byte(extension)))
		}
	}
	return aliases
}

// serveMissing responds to a request that names no file. valid is the result of appendDecoded.
func (s *Server) serveMissing(c *filter.Context, q *request, target []byte, valid bool) *filter.Response {
	name, respond := s.settings.GetNotFound(), s.respondNotFound
	switch {
	case s.settings.GetSpa() && isNavigation(c.Request, target):
		name, respond = s.settings.GetIndex(), s.respond
	case valid && s.settings.GetFallback() != "" && !slices.ContainsFunc(s.settings.GetNoFallback(), func(prefix string) bool {
		return bytes.HasPrefix(c.Target.Path, []byte(prefix))
	}):
		name, respond = s.settings.GetFallback(), s.respond
	}
	if v := s.mounts[0].volume; name != "" {
		q.name = append(q.name[:0], name...)
		if found, err := v.open(q); err != nil {
			return readError(c, err)
		} else if found {
			return respond(c, q, v)
		}
	}

	r := c.Reject(http.StatusNotFound, "The file was not found.", nil)
	if s.settings.GetNodeDir() == "" {
		r.Setting = model.SnapshotNote
	}
	return r
}

// isNavigation reports whether the request is a browser page navigation. Browsers send Sec-Fetch-Mode only over
// HTTPS and to localhost, but add Upgrade-Insecure-Requests to every navigation. Crawlers send neither.
func isNavigation(r *http1.Request, path []byte) bool {
	if !isRead(r) {
		return false
	}
	if string(r.EndToEnd("sec-fetch-mode")) == "navigate" {
		return true
	}
	kind := mediaType(path)
	return bytes.Contains(r.Get(http1.Accept), []byte("text/html")) &&
		(kind == unknownType || kind == htmlType || r.EndToEnd("upgrade-insecure-requests") != nil)
}

// redirectToDirectory adds the trailing slash that relative links in an index need.
func redirectToDirectory(c *filter.Context) *filter.Response {
	r := c.Respond(http.StatusMovedPermanently, nil)
	location := slices.Concat(slash, bytes.TrimLeft(c.Target.Path, "/"), slash) // "//" would start a host name
	if query, ok := c.Request.Query(); ok {
		location = append(append(location, '?'), query...)
	}
	r.Header.AddBytes("Location", location)
	return r
}
