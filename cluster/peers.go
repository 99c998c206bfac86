package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/config/datafile"
)

const (
	// maxPeers is the maximum number of remembered peers, and peerRetention is how long a peer is kept after
	// it was last seen.
	maxPeers      = 256
	peerRetention = 7 * 24 * time.Hour
	// peerSaveInterval is the minimum time between writes that only refresh a peer's last-seen time.
	peerSaveInterval = time.Hour
	// maxPeersFile is the maximum size in bytes of the peers file, about ten times the size needed for 256
	// peers.
	maxPeersFile = 1 << 20
)

// peer is an entry in the peers file: a member that was seen alive and has not left.
type peer struct {
	Name    string    `json:"name"`
	Address string    `json:"address"`
	Seen    time.Time `json:"seen"`

	unknown datafile.Unknown // keys added by a later version
}

// peersVersion is the file format version. Version 1 is a JSON array; later formats are objects with a
// version field.
const peersVersion = 1

// peerList holds the remembered peers, keyed by wire name.
type peerList struct {
	peers map[string]peer
	// changed is set if the peer list has changes that have not been saved to disk.
	changed bool
}

func newPeerList() *peerList { return &peerList{peers: make(map[string]peer)} }

// observe updates the list with a member's state. It removes members that left, and keeps dead ones, which may only be
// unreachable.
func (r *peerList) observe(m Member, now time.Time) {
	name := state.WireName(m.Role, m.Name)
	old, known := r.peers[name]
	switch {
	case m.State == state.Left && known:
		delete(r.peers, name)
		r.changed = true
	case !m.State.Gone() && (!known || old.Address != m.Address || now.Sub(old.Seen) >= peerSaveInterval):
		r.peers[name] = peer{Name: name, Address: m.Address, Seen: now, unknown: old.unknown}
		r.changed = true
		r.trim(now)
	}
}

// trim removes expired peers and evicts the least recently seen peers in excess of maxPeers.
func (r *peerList) trim(now time.Time) {
	for i, p := range r.list() {
		if i >= maxPeers || now.Sub(p.Seen) > peerRetention {
			delete(r.peers, p.Name)
		}
	}
}

// list returns the peers, most recently seen first.
func (r *peerList) list() []peer {
	peers := make([]peer, 0, len(r.peers))
	for _, p := range r.peers {
		peers = append(peers, p)
	}
	slices.SortFunc(peers, func(a, b peer) int {
		return cmp.Or(b.Seen.Compare(a.Seen), cmp.Compare(a.Name, b.Name))
	})
	return peers
}

func (r *peerList) addresses() []string {
	addresses := make([]string, 0, len(r.peers))
	for _, p := range r.peers {
		addresses = append(addresses, p.Address)
	}
	return addresses
}

// decodePeers decodes the peers file. Any invalid entry is an error, because the file is always written
// atomically.
func decodePeers(data []byte, now time.Time) (*peerList, error) {
	var later struct{ Version int }
	if json.Unmarshal(data, &later) == nil {
		if err := datafile.Check(later.Version, peersVersion); err != nil {
			return nil, err
		}
	}
	var peers []json.RawMessage
	if err := json.Unmarshal(data, &peers); err != nil {
		return nil, err
	}
	r := newPeerList()
	for _, raw := range peers {
		var p peer
		var err error
		if p.unknown, err = datafile.Decode(raw, &p, peersVersion); err != nil {
			return nil, err
		}
		if _, _, err := state.ParseWireName(p.Name); err != nil {
			return nil, err
		}
		if err := validateHostPort(p.Address); err != nil {
			return nil, err
		}
		p.Seen = earlier(p.Seen, now)
		r.peers[p.Name] = p
	}
	r.trim(now)
	return r, nil
}

// earlier returns the earlier of a and b. It is used to clamp future timestamps, which would otherwise keep a
// peer from expiring.
func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func encodePeers(peers []peer) ([]byte, error) {
	entries := make([]json.RawMessage, 0, len(peers))
	for _, p := range peers {
		entry, err := datafile.Encode(p, p.unknown)
		if err != nil {
			return nil, err
		}
		entries = append(entries, entry)
	}
	data, err := json.MarshalIndent(entries, "", " ")
	if err != nil {
		return nil, err
	}
	return append(data, '\n'), nil
}

// loadPeers reads the peers file. It returns an empty list if the file is missing or invalid. Start calls it
// before the background loops run.
func (c *Cluster) loadPeers() *peerList {
	path := c.options.RememberFile
	if path == "" {
		return newPeerList()
	}
	peers, err := readPeers(path, time.Now())
	if err == nil {
		return peers
	}
	if errors.As(err, new(*datafile.VersionError)) {
		c.options.RememberFile = "" // do not overwrite a newer version's file
	}
	if !errors.Is(err, fs.ErrNotExist) {
		c.options.Logger.Warn("cannot read saved peers; starting without them", "error", err)
	}
	return newPeerList()
}

func readPeers(path string, now time.Time) (*peerList, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, maxPeersFile+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxPeersFile {
		return nil, fmt.Errorf("%s is larger than %d bytes", path, maxPeersFile)
	}
	peers, err := decodePeers(data, now)
	if err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", path, err)
	}
	return peers, nil
}

// saveInterval is the maximum delay before a change is written to the peers file.
const saveInterval = time.Second

// savePeersLoop writes the peers file after changes. It runs in a dedicated goroutine, so that a slow disk
// blocks nothing else.
func (c *Cluster) savePeersLoop(ctx context.Context) {
	ticker := time.NewTicker(saveInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			c.savePeers()
		}
	}
}

// savePeers writes the peers file if the peer list has changed. A failure is logged and not retried until the
// next change.
func (c *Cluster) savePeers() {
	c.mu.Lock()
	dirty := c.peers.changed
	c.peers.changed = false
	peers := c.peers.list()
	c.mu.Unlock()
	if !dirty || c.options.RememberFile == "" {
		return
	}
	if err := writePeers(c.options.RememberFile, peers); err != nil {
		c.options.Logger.Warn("cannot save peers", "error", err)
	}
}

func writePeers(path string, peers []peer) error {
	data, err := encodePeers(peers)
	if err != nil {
		return err
	}
	return datafile.WriteFile(path, data)
}

// RememberedNodes returns the names of previously seen nodes that are not known to have left. The list survives
// restarts.
func (c *Cluster) RememberedNodes() (names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for wire := range c.peers.peers {
		if role, name, err := state.ParseWireName(wire); err == nil && role == RoleNode {
			names = append(names, name)
		}
	}
	return names
}
