package control

import (
	"context"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Replication configures a control that is one of several. Its zero value is a control that never has others.
type Replication struct {
	// Address is the host:port at which other controls reach this one's log; empty: other controls cannot join.
	Address string
	// Network listens on that address and dials those of other controls, with the given TLS configurations.
	Network func(server, client *tls.Config) *store.Network
	// Peers sends requests to the other controls. Required with Address.
	Peers replication.Peers
	// Join sends the request to join to a running control, if the data directory is empty; nil: start a new cluster.
	Join func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error)
	// Endpoints are addresses of running controls, where this one looks for the others if they have moved.
	Endpoints []string
	// JoinToken returns the control token that Join sends. Required with Join.
	JoinToken func() (string, error)
	// Bootstrap finds or creates the cluster if the data directory is empty, instead of Join; nil: there is no other control
	// to wait for.
	Bootstrap *bootstrap.Bootstrap
	// JoinMember is Join at the control that Bootstrap has found. Required with Bootstrap.
	JoinMember func(ctx context.Context, member bootstrap.Peer, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error)
	// ForceSingle removes all other controls from the log, so that this one is the only one.
	ForceSingle bool
	// OnDiskHang is called when the disk no longer takes writes; the process must then exit.
	OnDiskHang func(error)
	// OnBroken is called when the log cannot be applied any further; the process must then end.
	OnBroken func(error)
	// Seeds is called with the gossip addresses of the other controls, at the start and after each change; nil: not
	// called.
	Seeds func(addresses []string)
}

// joiningFile exists in the data directory while a join is incomplete. Without it, a start without --join would use the
// files received so far as the identity of a new cluster. It holds the request id of the join.
const joiningFile = "joining"

// joinCluster joins this control to a running one, if Options ask for it and it has not joined yet. It returns the
// server id that the cluster assigned, or "" if this control did not join now.
func joinCluster(ctx context.Context, o Options) (serverID string, err error) {
	marker := filepath.Join(o.DataDir, joiningFile)
	switch {
	case store.Exists(storeDir(o)):
		return "", nil // see joinAgain
	case o.Replication.Bootstrap != nil:
		return findCluster(ctx, o)
	case o.Replication.Join == nil:
		if _, err := os.Stat(marker); err == nil {
			return "", errors.New("this control began to join a cluster and did not finish: start it with --join and --token-file again, or with an empty --data-dir to create a cluster")
		}
		return "", beginFirstStart(o)
	}
	// Without a token, nothing is stored, and the data directory can still become that of a new cluster.
	if _, err := o.Replication.JoinToken(); err != nil {
		return "", err
	}
	return requestJoin(ctx, o, func() error { return finishMove(o) })
}

// requestJoin joins a cluster and stores its identity. It calls admitted before that, when the cluster has admitted this
// control.
func requestJoin(ctx context.Context, o Options, admitted func() error) (serverID string, err error) {
	request, err := joinRequestID(filepath.Join(o.DataDir, joiningFile))
	if err != nil {
		return "", err
	}
	response, err := o.Replication.Join(ctx, &fleetv1.JoinRequest{
		Name: o.Name, RaftAddress: o.Replication.Address, Endpoint: o.Endpoint, Version: o.Version, RequestId: request[:],
		CommandVersion: store.CommandVersion,
	})
	if err == nil {
		err = admitted()
	}
	if err != nil {
		return "", err
	}
	files := map[string][]byte{}
	for _, file := range response.GetIdentity() {
		files[file.GetName()] = file.GetData()
	}
	if err := identity.Import(identity.Options{Dir: o.DataDir, Now: o.Now, Logger: o.Logger}, files); err != nil {
		return "", err
	}
	o.Logger.Info("joined the cluster as a replica", "id", response.GetServerId())
	return response.GetServerId(), nil
}

// joinRequestID returns the request id of the join, the same for each attempt: an attempt that failed half way does not
// use up the token.
func joinRequestID(marker string) (store.RequestID, error) {
	data, err := os.ReadFile(marker)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return store.RequestID{}, fmt.Errorf("look for an earlier attempt to join: %w", err)
	}
	if raw, err := hex.DecodeString(strings.TrimSpace(string(data))); err == nil {
		if id, err := store.ParseRequestID(raw); err == nil && len(raw) > 0 {
			return id, nil
		}
	}
	id := store.NewRequestID()
	return id, datafile.WriteFile(marker, []byte(hex.EncodeToString(id[:])+"\n"))
}

func storeDir(o Options) string { return filepath.Join(o.DataDir, "store") }

// storeNetwork returns the network between the controls' logs; nil: this control has none. peerTLS is called at the
// first use, because the store opens before the identity.
func storeNetwork(r Replication, peerTLS func() (server, client *tls.Config, err error)) *store.Network {
	if r.Network == nil || r.Address == "" {
		return nil
	}
	open := sync.OnceValues(func() (*store.Network, error) {
		server, client, err := peerTLS()
		if err != nil {
			return nil, err
		}
		return r.Network(server, client), nil
	})
	return &store.Network{
		Listen: func() (net.Listener, error) {
			n, err := open()
			if err != nil {
				return nil, err
			}
			return n.Listen()
		},
		Dial: func(address string, timeout time.Duration) (net.Conn, error) {
			n, err := open()
			if err != nil {
				return nil, err
			}
			return n.Dial(address, timeout)
		},
	}
}
