package syntax

import (
	"errors"
	"io"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// PieceBytes is the chunk size for parsing a long route list. Parsing in chunks bounds memory usage.
const PieceBytes = 64 << 10

// routeDepth is a route's depth in the tree, under the root, server and reverse_proxy.
const routeDepth = 4

// ParseWithoutRoutes parses a config but defers its routes to [Reader.EachDeferredRoute]. It returns nil if
// the config must be parsed as a whole.
func (r *Reader) ParseWithoutRoutes(document []byte, size int) *yaml.Node {
	if size == 0 {
		return nil
	}
	r.pieces = yamltext.ParseInPieces(document, size, "server", "reverse_proxy")
	if r.pieces == nil {
		return nil
	}
	return r.pieces.Root
}

// EachDeferredRoute calls add for each route of the list v whose parsing [Reader.ParseWithoutRoutes] deferred.
func (r *Reader) EachDeferredRoute(v Value, add func(Value)) {
	if r.pieces == nil || r.pieces.List != v.Node {
		return
	}
	index := len(v.Node.Content)
	for next := parseAhead(r.pieces); ; {
		now := <-next
		if errors.Is(now.err, io.EOF) {
			return
		}
		if now.err != nil || !r.checkPiece(now.routes) {
			r.needsWhole = true
			return
		}
		next = parseAhead(r.pieces)
		for _, node := range now.routes {
			item := Value{Resolve(node), &step{v.Step, "", index}}
			r.CheckForeign(item, true)
			add(item)
			index++
		}
	}
}

// piece is a result of [yamltext.Pieces.Next].
type piece struct {
	routes []*yaml.Node
	err    error
}

// parseAhead parses the next chunk of routes in a goroutine, since parsing a chunk takes about as long as
// decoding the previous chunk. The caller must receive the result.
func parseAhead(pieces *yamltext.Pieces) <-chan piece {
	result := make(chan piece, 1)
	go func() {
		routes, err := pieces.Next()
		result <- piece{routes, err}
	}()
	return result
}

// checkPiece reports whether [CheckTree] would accept a chunk of routes and whether the total node count so far
// is at most half of maxNodes.
func (r *Reader) checkPiece(nodes []*yaml.Node) bool {
	c := treeCheck{r: &Reader{}, anchored: make(map[*yaml.Node]extent), externalAnchors: true}
	for _, node := range nodes {
		r.nodes += c.node(node, routeDepth).nodes
	}
	return c.r.ErrorCount() == 0 && r.nodes <= maxNodes/2
}

// InPieces reports whether the routes were omitted from the YAML tree, to be parsed in chunks.
func (r *Reader) InPieces() bool { return r.pieces != nil }

// NeedsFullParse reports whether the config must be parsed again as a whole. If so, all results so far are invalid.
func (r *Reader) NeedsFullParse() bool { return r.needsWhole }
