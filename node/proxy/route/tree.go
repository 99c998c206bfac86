package route

import (
	"bytes"
	"hash/maphash"
	"math/bits"
	"slices"
)

// tree stores paths by segment. Each host has its own root. One hash table for all hosts finds a node by its parent and segment.
//
// Refused: a map with that pair as its key. Its lookups take about half as long again, for 10,000 rules as for 100,000.
type tree struct {
	seed    maphash.Seed
	nodes   []node   // 0 is "none"
	text    []byte   // the segments of the nodes
	buckets []bucket // at most half full; the length is a power of two, or 0 without nodes
}

// node is a path up to the segment text[begin:begin+length]. It has no pointers, so the garbage collector skips large trees.
type node struct {
	begin         int
	length        int32
	parent        int32
	prefix, exact slot
	// inner means that the node has children. Most nodes are leaves, which need no search in the hash table.
	inner bool
}

// bucket is an entry of the hash table. It is free if node is 0.
type bucket struct {
	hash uint32
	node int32
}

// newTree has capacity for rules that share all segments but the last.
func newTree(rules int) tree {
	t := tree{seed: maphash.MakeSeed(), nodes: make([]node, 1, rules+2)}
	if rules > 0 {
		t.buckets = make([]bucket, 1<<bits.Len(uint(2*rules+2)))
	}
	return t
}

// clone shares the text, which is only appended to; clipping makes the next append copy it.
func (t *tree) clone() tree {
	return tree{seed: t.seed, nodes: slices.Clone(t.nodes), text: slices.Clip(t.text), buckets: slices.Clone(t.buckets)}
}

// newRoot adds the root of another host.
func (t *tree) newRoot() int32 {
	t.nodes = append(t.nodes, node{})
	return int32(len(t.nodes) - 1)
}

// insert returns the node for path below root, and adds missing nodes. The empty path is the root itself.
func (t *tree) insert(root int32, path []byte) int32 {
	at := root
	for len(path) > 0 {
		var segment []byte
		segment, path = nextSegment(path)
		next := t.child(at, segment)
		if next == 0 {
			next = t.newChild(at, segment)
		}
		at = next
	}
	return at
}

func (t *tree) newChild(parent int32, segment []byte) int32 {
	child := int32(len(t.nodes))
	t.nodes = append(t.nodes, node{begin: len(t.text), length: int32(len(segment)), parent: parent})
	t.nodes[parent].inner = true
	t.text = append(t.text, segment...)
	if 2*len(t.nodes) > len(t.buckets) {
		t.grow()
	}
	t.put(bucket{hash: t.hash(parent, segment), node: child})
	return child
}

// grow doubles the hash table.
func (t *tree) grow() {
	old := t.buckets
	t.buckets = make([]bucket, max(8, 2*len(old)))
	for _, s := range old {
		if s.node != 0 {
			t.put(s)
		}
	}
}

// put stores s in the first free bucket from its home on.
func (t *tree) put(s bucket) {
	i := t.home(s.hash)
	for t.buckets[i].node != 0 {
		i = t.next(i)
	}
	t.buckets[i] = s
}

// child returns the child of parent for a segment, or 0.
func (t *tree) child(parent int32, segment []byte) int32 {
	if len(t.buckets) == 0 {
		return 0
	}
	hash := t.hash(parent, segment)
	for i := t.home(hash); ; i = t.next(i) { // ends, because half of the slots are free
		s := t.buckets[i]
		if s.node == 0 || s.hash == hash && t.matches(s.node, parent, segment) {
			return s.node
		}
	}
}

func (t *tree) matches(number, parent int32, segment []byte) bool {
	n := &t.nodes[number]
	return n.parent == parent && string(t.text[n.begin:n.begin+int(n.length)]) == string(segment)
}

// hash multiplies by 2^64 divided by the golden ratio, to spread neighboring parents. They often have children of the same names, which
// would fill long runs of buckets.
func (t *tree) hash(parent int32, segment []byte) uint32 {
	return uint32((maphash.Bytes(t.seed, segment) ^ uint64(parent)) * 0x9E3779B97F4A7C15 >> 32)
}

// home returns the bucket in which the search for a hash begins.
func (t *tree) home(hash uint32) int { return int(hash) & (len(t.buckets) - 1) }

func (t *tree) next(slot int) int { return (slot + 1) & (len(t.buckets) - 1) }

// find returns the slot for the exact path, or else for its longest prefix, and the node that has it. Both are 0 if there is none.
func (t *tree) find(root int32, path []byte) (found slot, node int32) {
	number, at := root, &t.nodes[root]
	longest, in := at.prefix, root
	for len(path) > 0 {
		if !at.inner {
			return longest, in
		}
		var segment []byte
		segment, path = nextSegment(path)
		if number = t.child(number, segment); number == 0 {
			return longest, in
		}
		if at = &t.nodes[number]; at.prefix != 0 {
			longest, in = at.prefix, number
		}
	}
	if at.exact != 0 {
		return at.exact, number
	}
	return longest, in
}

// nextSegment splits "/a/b" into "a" and "/b". The rest is nil after the last segment.
func nextSegment(path []byte) (segment, rest []byte) {
	path = path[1:]
	if i := bytes.IndexByte(path, '/'); i >= 0 {
		return path[:i], path[i:]
	}
	return path, nil
}
