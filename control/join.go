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
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Replication configures a control node that may have peers. The zero value disables replication.
type Replication struct {
	// Address is the host:port of the raft listener. If empty, no other control node can join.
	Address string
	// Network returns the raft transport for the given TLS configs.
	Network func(server, client *tls.Config) *store.Network
	// Timeout is the raft timeout; see [store.Options.RaftTimeout].
	Timeout time.Duration
	// Peers sends requests to other control nodes. Required if Address is set.
	Peers replication.Peers
	// Join sends a join request to a running control node when the data directory is empty. If nil, a new
	// cluster is created.
	Join JoinFunc
	// Endpoints are additional addresses at which to look for control nodes that have moved.
	Endpoints []string
	// JoinToken returns the control token that Join sends. Required if Join is set.
	JoinToken func() (string, error)
	// Bootstrap, if non-nil, is used instead of Join to find or create the cluster when the data directory is
	// empty.
	Bootstrap *bootstrap.Bootstrap
	// JoinMember is like Join, for a member found by Bootstrap. Required if Bootstrap is set.
	JoinMember func(ctx context.Context, member bootstrap.Peer, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error)
	// ForceSingle removes all other control nodes from the cluster.
	ForceSingle bool
	// OnDiskHang is called when a disk write hangs. The process must then exit.
	OnDiskHang func(error)
	// OnBroken is called when the Raft log can no longer be applied. The process must then exit.
	OnBroken func(error)
	// Seeds, if non-nil, is called with the peers' gossip addresses at startup and after each change.
	Seeds func(addresses []string)
}

// JoinFunc sends a join request once. A failure that is not a refusal matches
// [replication.ErrJoinInterrupted] or [replication.ErrUnreachable].
type JoinFunc func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error)

// joiningFile marks an incomplete join and holds the join's request ID. Without this marker, starting without
// --join would adopt the received files as a new cluster's identity.
const joiningFile = "joining"

// joinCluster joins a running cluster if the options request it and there is no store yet. It returns the
// assigned server ID, or "" if no join took place.
func joinCluster(ctx context.Context, o Options) (serverID string, err error) {
	marker := filepath.Join(o.DataDir, joiningFile)
	switch {
	case store.Exists(storeDir(o)):
		return "", nil // see joinAgain
	case o.Replication.Bootstrap != nil:
		return findCluster(ctx, o)
	case o.Replication.Join == nil:
		if _, err := os.Stat(marker); err == nil {
			return "", errors.New("this control node did not finish joining a cluster: " +
				"start it with --join and --token-file again, or with an empty --data-dir to create a cluster")
		}
		return "", beginFirstStart(o)
	}
	// Check the token before storing anything, so that the directory can still be used for a new cluster.
	if _, err := o.Replication.JoinToken(); err != nil {
		return "", err
	}
	return requestJoin(ctx, o, o.joinWithRetries, func() error { return finishMove(o) })
}

const (
	// joinRetryLimit is how long a join waits for the cluster to have a leader again.
	joinRetryLimit = 2 * time.Minute
	joinRetryDelay = 500 * time.Millisecond
)

// joinWithRetries repeats an interrupted join. An address that has never responded is probably
// mistyped, so that error is returned immediately.
func (o Options) joinWithRetries(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
	deadline := time.Now().Add(joinRetryLimit)
	for repeated := false; ; repeated = true {
		response, err := o.Replication.Join(ctx, m)
		temporary := errors.Is(err, replication.ErrJoinInterrupted) ||
			repeated && errors.Is(err, replication.ErrUnreachable)
		if !temporary || time.Now().After(deadline) {
			return response, err
		}

		if !repeated {
			o.Logger.Warn("the join was interrupted; retrying", "limit", joinRetryLimit, "error", err)
		}
		if err := backoff.Sleep(ctx, joinRetryDelay); err != nil {
			return nil, err
		}
	}
}

// requestJoin joins a cluster, calls admitted, and then stores the cluster's identity.
func requestJoin(ctx context.Context, o Options, join JoinFunc, admitted func() error) (serverID string, err error) {
	request, err := joinRequestID(filepath.Join(o.DataDir, joiningFile))
	if err != nil {
		return "", err
	}
	m := &fleetv1.JoinRequest{
		Name: o.Name, RaftAddress: o.Replication.Address, Endpoint: o.Endpoint, Version: o.Version, RequestId: request[:],
		CommandVersion: store.CommandVersion,
	}
	if b := o.Replication.Bootstrap; b != nil {
		m.Expect = uint32(b.Expect())
	}

	response, err := join(ctx, m)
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

// joinRequestID returns the join's request ID. It is the same for every attempt, so that a failed attempt
// does not consume the token.
func joinRequestID(marker string) (store.RequestID, error) {
	data, err := os.ReadFile(marker)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return store.RequestID{}, fmt.Errorf("read join marker file: %w", err)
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

// storeNetwork returns the raft transport, or nil without replication. The TLS configs are created
// when raft listens, because they need the identity and the server ID.
func (c *Control) storeNetwork() *store.Network {
	r := c.options.Replication
	if r.Network == nil || r.Address == "" {
		return nil
	}

	var network *store.Network
	return &store.Network{
		Listen: func(id string) (net.Listener, error) {
			c.ca.SetServerID(id)
			server, client, err := c.ca.PeerTLS(c.options.Name)
			if err != nil {
				return nil, err
			}
			network = r.Network(server, client)
			return network.Listen(id)
		},
		Dial: func(to store.Server, timeout time.Duration) (net.Conn, error) {
			return network.Dial(to, timeout)
		},
	}
}
