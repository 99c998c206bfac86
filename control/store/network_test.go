package store

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/memnet"
)

// testNetwork returns the network of the store that listens on address.
func testNetwork(network *memnet.Network, address string) *Network {
	host, _, _ := net.SplitHostPort(address)
	return &Network{
		Listen: func(string) (net.Listener, error) {
			l, err := network.Listen(address)
			return resettingListener{l, network}, err
		},
		Dial: func(to Server, _ time.Duration) (net.Conn, error) {
			return network.Dialer(host)(context.Background(), to.RaftAddress)
		},
	}
}

// resettingListener closes its connections with it, as the listener of package raftnet does.
type resettingListener struct {
	net.Listener
	network *memnet.Network
}

func (l resettingListener) Close() error {
	unblock := l.network.Block(memnet.Any, l.Addr().String())
	defer unblock()
	return l.Listener.Close()
}

type trio struct {
	t       testing.TB
	network *memnet.Network
	mu      sync.Mutex // guards stores, which forwarding reads
	stores  map[string]*Store
	dirs    map[string]string
	// versions applies to stores opened later. If nil, the current versions are used.
	versions    *versions
	raftTimeout time.Duration // for stores opened later
	sealKey     []byte        // for stores opened later; if nil, testKey is used
}

func (c *trio) key(used bool) ([]byte, error) {
	if c.sealKey != nil {
		return c.sealKey, nil
	}
	return testKey(used)
}

// newTrio opens the first store and joins the others to it.
func newTrio(t testing.TB, names ...string) *trio {
	t.Helper()
	c := &trio{t: t, network: memnet.New(), stores: map[string]*Store{}, dirs: map[string]string{}}
	t.Cleanup(c.closeAll)
	c.open(names[0], "")
	first := c.get(names[0])
	if err := first.Membership.PutServer(t.Context(), c.server(names[0], first.Replica.ID())); err != nil {
		t.Fatal(err)
	}
	for _, name := range names[1:] {
		c.join(name)
	}
	return c
}

func (c *trio) server(name, id string) Server {
	return Server{ID: id, Name: name, RaftAddress: name + ":1", Endpoint: name + ":2", Joined: someTime}
}

func (c *trio) get(name string) *Store {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stores[name]
}

// options returns the options of the store with this name.
func (c *trio) options(name, id string) Options {
	if c.dirs[name] == "" {
		c.dirs[name] = c.t.TempDir()
	}
	return Options{
		Dir: c.dirs[name], Name: name, Server: id, Network: testNetwork(c.network, name+":1"), Forward: c.forward, Key: c.key,
		Now: func() time.Time { return someTime }, versions: c.versions, RaftTimeout: c.raftTimeout,
	}
}

func (c *trio) forward(ctx context.Context, leader Server, command []byte) error {
	s := c.get(leader.Name)
	if s == nil {
		return ErrNotLeader
	}
	return s.Replica.ApplyCommand(ctx, command)
}

func (c *trio) open(name, id string) *Store {
	c.t.Helper()
	s, err := Open(context.Background(), c.options(name, id))
	if err != nil {
		c.t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stores[name] = s
	return s
}

// join adds a store with an empty disk.
func (c *trio) join(name string) *Store {
	c.t.Helper()
	id := NewServerID(name)
	leader := c.leader()
	if err := leader.Membership.Admit(c.t.Context(), c.server(name, id)); err != nil {
		c.t.Fatal(err)
	}
	s := c.open(name, id)
	c.promote(id)
	if err := s.Replica.WaitJoined(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	return s
}

func (c *trio) promote(id string) {
	c.t.Helper()
	testenv.Eventually(c.t, id+" has its vote", func() bool { return c.leader().Membership.Promote(c.t.Context(), id) == nil })
}

// leader waits until one of the stores is the leader.
func (c *trio) leader() *Store {
	c.t.Helper()
	var found *Store
	testenv.Eventually(c.t, "one leads", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, s := range c.stores {
			if s.IsLeader() {
				found = s
			}
		}
		return found != nil
	})
	return found
}

// commit commits a revision at the current leader, once.
func (c *trio) commit(bodies map[string]string, document string) (r Revision) {
	c.t.Helper()
	request := NewRequestID()
	var err error
	testenv.Eventually(c.t, document+" is committed", func() bool {
		leader := c.leader()
		p := proposal(leader, routes(c.t, bodies), document)
		p.Request = request
		r, err = leader.Commit(c.t.Context(), p)
		return err == nil
	})
	return r
}

// stop closes a store without a leadership transfer.
func (c *trio) stop(name string) {
	c.t.Helper()
	c.mu.Lock()
	s := c.stores[name]
	delete(c.stores, name)
	c.mu.Unlock()
	if err := s.Close(); err != nil {
		c.t.Error(err)
	}
}

func (c *trio) closeAll() {
	for _, s := range c.stores {
		if err := s.Close(); err != nil {
			c.t.Error(err)
		}
	}
}

func (c *trio) nameOf(s *Store) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, other := range c.stores {
		if other == s {
			return name
		}
	}
	return ""
}
