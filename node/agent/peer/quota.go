package peer

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

// Lend allocates quota to the node named in the caller's certificate.
func (s *Server) Lend(ctx context.Context, m *peerv1.LendRequest) (*peerv1.LendResponse, error) {
	if s.options.AllocateQuota == nil {
		return nil, status.Error(codes.Unimplemented, "this node does not share quotas")
	}
	_, name, err := callerOf(ctx, s.options.Identity().ClusterID)
	if err != nil {
		return nil, err
	}
	response, err := s.options.AllocateQuota(name, m)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return response, nil
}

// redialAfter is the number of consecutive failures after which the client reconnects. The old connection may
// point to a dead machine or use an expired certificate.
const redialAfter = 10

// QuotaClient requests rate limit quota from other nodes, using one connection per node. It is safe for
// concurrent use.
type QuotaClient struct {
	identity func() Identity

	mu      sync.Mutex           // guards the fields below
	nodes   map[string]quotaNode // by name
	stopped bool
}

type quotaNode struct {
	address  string
	conn     *grpc.ClientConn // nil until first used
	failures int              // consecutive failures
}

// NewQuotaClient returns a client without any nodes. identity is called for each new connection.
func NewQuotaClient(identity func() Identity) *QuotaClient {
	return &QuotaClient{identity: identity, nodes: make(map[string]quotaNode)}
}

// SetNodes replaces the node list and closes connections to nodes that left or changed address.
func (c *QuotaClient) SetNodes(nodes []Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped {
		return
	}
	next := make(map[string]quotaNode, len(nodes))
	for _, n := range nodes {
		next[n.Name] = quotaNode{address: n.Address}
		if was := c.nodes[n.Name]; was.address == n.Address {
			next[n.Name] = was
		}
	}
	for name, was := range c.nodes {
		if was.conn != next[name].conn {
			_ = was.conn.Close() // fails only if already closed
		}
	}
	c.nodes = next
}

// Request sends a request to a node. It fails immediately if the last dial failed. A dial continues in the
// background after ctx is done.
func (c *QuotaClient) Request(ctx context.Context, name string, m *peerv1.LendRequest) (*peerv1.LendResponse, error) {
	conn, err := c.conn(name)
	if err != nil {
		return nil, err
	}
	response, err := peerv1.NewPeerClient(conn).Lend(ctx, m)
	c.countFailure(name, conn, err == nil)
	return response, plainError(err)
}

func (c *QuotaClient) conn(name string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	node, known := c.nodes[name]
	switch {
	case c.stopped:
		return nil, fmt.Errorf("cannot connect to node %s: this node is stopping", name)
	case !known:
		return nil, fmt.Errorf("node %s is not a member of the cluster", name)
	case node.conn != nil:
		return node.conn, nil
	}
	conn, err := dial(c.identity(), Node{Name: name, Address: node.address}, time.Now)
	if err != nil {
		return nil, err
	}
	node.conn = conn
	c.nodes[name] = node
	return conn, nil
}

// countFailure counts consecutive failures and closes the connection when the count reaches redialAfter.
func (c *QuotaClient) countFailure(name string, conn *grpc.ClientConn, succeeded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	node := c.nodes[name]
	if node.conn != conn {
		return
	}
	if node.failures++; succeeded {
		node.failures = 0
	}
	if node.failures >= redialAfter {
		_ = conn.Close()
		node.conn, node.failures = nil, 0
	}
	c.nodes[name] = node
}

// Stop closes all connections. The client cannot be reused.
func (c *QuotaClient) Stop(context.Context) error {
	c.SetNodes(nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	return nil
}
