package api

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/replication/raftnet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// member is a control node in a replicated cluster.
type member struct {
	*site
	name  string
	peers *Peers
	raft  net.Listener
	stop  func()

	// unopened makes the next attempt to listen for raft peers fail.
	unopened atomic.Bool

	mu      sync.Mutex
	dialled []net.Conn // connections to raft peers
}

// newMember starts a control node that joins another, or creates a cluster if joins is nil.
func newMember(t *testing.T, name string, joins *member, adjust ...func(*control.Options)) *member {
	t.Helper()
	m, err := startMemberIn(t, t.TempDir(), name, joins, "", adjust...)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// startMember is like newMember but uses the given token, or a valid one if token is empty.
func startMember(t *testing.T, name string, joins *member, token string) (_ *member, err error) {
	t.Helper()
	return startMemberIn(t, t.TempDir(), name, joins, token)
}

// startMemberIn starts a member with new addresses in a data directory.
func startMemberIn(t *testing.T, dir, name string, joins *member, token string, adjust ...func(*control.Options)) (_ *member, err error) {
	t.Helper()
	l, raft := loopback(t), loopback(t)
	logger := slog.New(slog.DiscardHandler)
	m := &member{
		site: &site{dir: dir, address: l.Addr().String(), done: make(chan struct{}), now: time.Now}, name: name, raft: raft,
	}
	m.peers = NewPeers(func() (*tls.Config, error) { return m.control.PeerTLS() })
	o := control.Options{
		DataDir: m.dir, Name: name, Endpoint: m.address, Version: "test", Logger: logger,
		Replication: control.Replication{
			Address: raft.Addr().String(), Peers: m.peers,
			Network: func(server, client *tls.Config) *store.Network {
				n := raftnet.New("", server, client)
				n.Listen = func() (net.Listener, error) {
					if m.unopened.CompareAndSwap(true, false) {
						return nil, errors.New("the address is taken")
					}
					return raftnet.NewListener(raft, server), nil
				}
				dial := n.Dial
				n.Dial = func(address string, timeout time.Duration) (net.Conn, error) {
					conn, err := dial(address, timeout)
					if err == nil {
						m.mu.Lock()
						defer m.mu.Unlock()
						m.dialled = append(m.dialled, conn)
					}
					return conn, err
				}
				return n
			},
		},
	}
	if joins != nil {
		if token == "" {
			token = joins.token(t, control.ControlTokenFile)
		}
		o.Replication.JoinToken = func() (string, error) { return token, nil }
		o.Replication.Join = func(ctx context.Context, r *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			return Join(ctx, joins.address, token, r)
		}
	}
	for _, change := range adjust {
		change(&o)
	}
	if m.control, err = control.New(o); err != nil {
		return nil, err
	}
	if err := m.control.Start(t.Context()); err != nil {
		return nil, errors.Join(err, l.Close(), raft.Close(), m.peers.Close())
	}
	if m.tls, err = m.control.ServerTLS(); err != nil {
		return nil, err
	}
	m.server = NewServer(m.control, m.tls, m.peers, logger)
	go func() {
		defer close(m.done)
		if err := m.server.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			t.Error(err)
		}
	}()
	stopped := false
	m.stop = func() {
		if !stopped {
			stopped = true
			m.close(t)
			m.peers.Close()
			raft.Close()
		}
	}
	t.Cleanup(m.stop)
	return m, nil
}

func loopback(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func (m *member) token(t *testing.T, file string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(m.dir, file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(data))
}

func (m *member) operators(t *testing.T) operatorv1.OperatorClient {
	t.Helper()
	return operatorv1.NewOperatorClient(m.site.operator(t))
}

// newCluster starts three control nodes. The first is the leader.
func newCluster(t *testing.T, adjust ...func(*control.Options)) (c1, c2, c3 *member) {
	t.Helper()
	c1 = newMember(t, "c1", nil, adjust...)
	c2 = newMember(t, "c2", c1, adjust...)
	c3 = newMember(t, "c3", c2, adjust...) // through a follower
	return c1, c2, c3
}
