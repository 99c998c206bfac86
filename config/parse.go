// Package config parses config files into the resources that nodes serve. It reports all problems at once,
// each with its line, its key path and a suggested fix.
//
// [Parse] opens no files or connections and resolves no names, so the same config and files yield the same
// resources on every machine. [ReadFile] loads its input from disk.
//
// Parsing has two steps: load (parse.go) builds the YAML tree, and decode (decode.go) converts it to resources. If
// loading fails, diagnose (diagnose.go) finds the cause.
//
// Each section has a table that declares its keys, and a decoder that reads them. route_options.go declares
// the route options, and route_set.go merges entries into routes. Package syntax reads YAML values, package legacy
// converts the Python server's sections, package model defines the result, and package diff compares two results.
package config

import (
	"errors"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

// Problem is an error or a warning in a config, and Problems is a list of them sorted by line.
type (
	Problem  = syntax.Problem
	Problems = syntax.Problems
)

// Tolerance makes [Parse] report certain errors as warnings.
type Tolerance = syntax.Tolerance

// Tolerances that callers may pass to [Parse].
const (
	AllowEmpty     = syntax.AllowEmpty
	AcceptedBefore = syntax.AcceptedBefore
	ForTeam        = syntax.ForTeam
)

// Text returns a config in UTF-8, as [Parse] reads it. A config with an invalid encoding is returned unchanged.
func Text(document []byte) []byte { return syntax.ToUTF8(document) }

// Parse converts a config and the files it references to resources. It reports all problems at once, up to
// [syntax.MaxProblems], followed by a count of the rest. The resources are nil if any problem is an error.
//
// It calls files at most once per name. If files is nil, every file read fails. Parse does not retain
// its input.
func Parse(document []byte, files Files, tolerate ...Tolerance) (*model.Resources, Problems) {
	return parse(document, files, time.Now(), tolerate...)
}

func parse(document []byte, files Files, now time.Time, tolerate ...Tolerance) (*model.Resources, Problems) {
	return parseInPieces(syntax.PieceBytes, document, files, now, tolerate...)
}

// parseInPieces is like parse, but with a custom piece size. If size is zero, the config is parsed in one
// piece.
func parseInPieces(size int, document []byte, files Files, now time.Time, tolerate ...Tolerance) (*model.Resources, Problems) {
	if files == nil {
		files = func(string) ([]byte, error) { return nil, errors.New("files are not available") }
	}
	r := newReader(files, now, tolerate...)
	for _, p := range syntax.SeparatorProblems(document) {
		r.Warnf(place{Line: int32(p.Line), Column: int32(p.Column)}, "%s", p.Message)
	}
	top, failure := r.load(document, size)
	if failure != nil {
		if failure.kind == unsafeTree && r.InPieces() { // an error in a deferred route may take precedence
			return parseInPieces(0, document, r.files.get, now, tolerate...)
		}
		return nil, r.diagnose(document, top, failure)
	}
	resources := r.decode(top)
	switch {
	case r.NeedsFullParse():
		return parseInPieces(0, document, r.files.get, now, tolerate...)
	case r.ErrorCount() > 0 && r.HasSources() && r.Tolerates(AcceptedBefore) && !r.Tolerates(legacy.WithoutSources):
		return parseInPieces(size, document, r.files.get, now, append(slices.Clone(tolerate), legacy.WithoutSources)...)
	}
	r.ReportSuspicions()
	if r.ErrorCount() > 0 {
		resources = nil
	}
	return resources, r.Problems()
}

// loadFailure is the reason why a file cannot be decoded. [reader.diagnose] explains it.
type loadFailure struct {
	kind       failureKind
	yamlErrors Problems // set for invalidYAML
}

type failureKind int

const (
	invalidYAML failureKind = iota
	emptyFile
	unrelatedFile // it has no top-level key of a config
	unsafeTree    // following its aliases might not terminate; the error is already reported
	foreignConfig // it has a top-level key of a config, but belongs to another program or is an extension file
)

// load parses a config into a YAML tree that is safe to decode. If size is not zero, it may defer the routes, which
// are then parsed in pieces of that size.
func (r *reader) load(document []byte, size int) (top value, failure *loadFailure) {
	root := r.ParseWithoutRoutes(document, size)
	if root == nil {
		var problems Problems
		if root, problems = syntax.ParseText(document); problems != nil {
			return value{}, &loadFailure{kind: invalidYAML, yamlErrors: problems}
		}
	}
	switch top = (value{Node: syntax.Resolve(root)}); {
	case syntax.IsNull(top.Node):
		return top, &loadFailure{kind: emptyFile}
	case !resemblesConfig(top):
		return top, &loadFailure{kind: unrelatedFile}
	case !syntax.CheckTree(r.Reader, root):
		return top, &loadFailure{kind: unsafeTree}
	case isForeignConfig(top):
		return top, &loadFailure{kind: foreignConfig}
	}
	return top, nil
}

// resemblesConfig reports whether an unvalidated YAML tree has a top-level config key. It returns false for a
// pyservectl context file, which also has a cluster key but must never be quoted in messages.
func resemblesConfig(top value) bool {
	hasKey := func(name string) bool {
		for i := 0; i < len(top.Node.Content); i += 2 {
			if top.Node.Content[i].Value == name {
				return true
			}
		}
		return false
	}
	return documentSection.Resembles(top.Node) && !(hasKey("cluster") && hasKey("endpoints") && !hasKey("server"))
}

// isForeignConfig reports whether top is an extension file or another program's config. Such a file gets a single
// error rather than one per key.
func isForeignConfig(top value) bool {
	for name := range syntax.Pairs(top.Node) {
		if !documentSection.HasKey(name.Value) {
			return foreignFileType(top) != "" || top.Has("type") && top.Has("config") && !top.Has("server")
		}
	}
	return false
}

func newReader(files Files, now time.Time, tolerate ...Tolerance) *reader {
	base := &syntax.Reader{Tolerate: tolerate, Advise: legacy.AccessAdvice}
	r := &reader{fileReader: &fileReader{Reader: base, files: newFileCache(files), now: now}}
	r.legacy = newLegacyDecoder(r)
	return r
}

// reader holds the state of one Parse call. It reads the top level and the routes, and delegates other sections
// to their decoders. Each decoder embeds the narrowest reader that it needs: syntax.Reader, fileReader or
// reader.
type reader struct {
	*fileReader
	legacy *legacy.Decoder
	// defaultGuards are the access restrictions that routes inherit from server.defaults.
	defaultGuards guards
	// advised holds the regex routes suggested as fixes in problem messages.
	advised []*entry
	// trustedHeaders holds the positions of the forward.request_headers entries that only trusted proxies can
	// supply.
	trustedHeaders []place
	// redirectsToHTTPS is set if a route or server.defaults has https.redirect.
	redirectsToHTTPS bool
	// observeRoute, if non-nil, is called for each valid route. It is set by [Inspect].
	observeRoute func(v value, key string)
}

// Aliases for the types of package syntax that every section declaration uses.
type (
	value   = syntax.Value
	place   = syntax.Place
	located = syntax.Located
	shape   = syntax.Shape

	option[V any]                    = syntax.Option[V]
	section[D syntax.Decoder, T any] = syntax.Section[D, T]
	key[D syntax.Decoder, T any]     = syntax.Key[D, T]
)

func quote(text string) string { return visible.Quote(text) }
