package store

import (
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Node is an enrolled node.
type Node struct {
	Name string
	// KeyHash is the SHA-256 hash of the node's public key (SPKI, DER).
	KeyHash  [32]byte
	Enrolled time.Time
	// Left is set if the node shut down cleanly.
	Left bool
	// Token is the ID of the token that enrolled the node.
	Token string
	// DisconnectedSince is when the node disconnected. It is zero while the node is connected, and briefly
	// afterwards.
	DisconnectedSince time.Time
	// Ephemeral is set if the node is unregistered as soon as it disconnects.
	Ephemeral bool
}

func (n *Node) toProto() *storev1.Node {
	m := &storev1.Node{
		Name: n.Name, KeyHash: n.KeyHash[:], Enrolled: timestamppb.New(n.Enrolled),
		Left: n.Left, Token: n.Token, Ephemeral: n.Ephemeral,
	}
	if !n.DisconnectedSince.IsZero() {
		m.Gone = timestamppb.New(n.DisconnectedSince)
	}
	return m
}

func nodeFrom(m *storev1.Node) (Node, error) {
	hash, err := hashFrom(m.GetKeyHash())
	if err != nil {
		return Node{}, fmt.Errorf("invalid node key hash: %w", err)
	}
	enrolled, err := timeFrom(m.GetEnrolled())
	if err != nil {
		return Node{}, err
	}
	if len(m.GetToken()) > maxNameBytes {
		return Node{}, fmt.Errorf("node token ID is longer than %d bytes", maxNameBytes)
	}
	n := Node{
		Name: m.GetName(), KeyHash: hash, Enrolled: enrolled, Left: m.GetLeft(), Token: m.GetToken(), Ephemeral: m.GetEphemeral(),
	}
	if m.GetGone() != nil {
		if n.DisconnectedSince, err = timeFrom(m.GetGone()); err != nil {
			return Node{}, err
		}
	}
	return n, checkName("node name", m.GetName())
}

// PutNode stores a node, replacing any node with the same name.
func (s *Store) PutNode(ctx context.Context, n Node) error {
	c := &storev1.Command{Action: &storev1.Command_PutNode{PutNode: &storev1.PutNode{Node: n.toProto()}}}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("store node %.80q: %w", n.Name, err)
	}
	return nil
}

// RemoveNode removes a node. It is a no-op for an unknown name.
func (s *Store) RemoveNode(ctx context.Context, name string) error {
	c := &storev1.Command{Action: &storev1.Command_RemoveNode{RemoveNode: &storev1.RemoveNode{Name: name}}}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("remove node %.80q: %w", name, err)
	}
	return nil
}

// Nodes returns all enrolled nodes, sorted by name.
func (s *Store) Nodes() []Node {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return sorted(s.machine.state.nodes)
}

// Node returns the named node.
func (s *Store) Node(name string) (Node, bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	n, ok := s.machine.state.nodes[name]
	return n, ok
}

// SimilarNodeName returns the name of a node that differs from name only in case, or "".
func (s *Store) SimilarNodeName(name string) string {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	for other := range s.machine.state.nodes {
		if other != name && strings.EqualFold(other, name) {
			return other
		}
	}
	return ""
}
