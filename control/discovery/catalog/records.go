package catalog

import (
	"bytes"
	"cmp"
	"compress/flate"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// maxLists limits the number of stored endpoint lists, so that most of the store's entries remain available
	// for certificates.
	maxLists = 5000
	// maxListBytes is the maximum decompressed size of a list.
	maxListBytes = 16 << 20
)

// ErrLimit is returned for a change that exceeds a limit.
var ErrLimit = errors.New("limit exceeded")

// record is a decoded store entry. It is immutable.
type record struct {
	value  []byte
	list   *storev1.MemberList
	signed *endpointlist.List
}

// memberList returns the list of r, which may be nil.
func (r *record) memberList() *storev1.MemberList {
	if r == nil {
		return nil
	}
	return r.list
}

// members returns the members of r, which may be nil.
func (r *record) members() []*storev1.Member { return r.memberList().GetMembers() }

// withMembers returns a service's list with other members and the same history. old may be nil.
func withMembers(old *storev1.MemberList, members []*storev1.Member) *storev1.MemberList {
	return &storev1.MemberList{Members: members, Deploys: slices.Clone(old.GetDeploys()), Previous: old.GetPrevious()}
}

// snapshot holds all stored endpoint lists. It is immutable.
type snapshot struct {
	version    *fleetv1.EndpointVersion
	signingKey ed25519.PrivateKey
	byKey      map[string]*record
	byEntry    map[string]*record
}

// records reads and writes the endpoint lists in the store. Each list is stored as one compressed entry, so that
// a change is atomic.
type records struct {
	store  *store.Store
	key    func() ed25519.PrivateKey
	logger *slog.Logger

	mu      sync.Mutex // guards the fields below
	last    *snapshot
	changes uint64 // the store's entry change count when last was validated
}

// entryKey returns the store key for a member list. The keys of discovered lists are hashed, because Consul tags
// can make them too long.
func entryKey(key string) string {
	if name, ok := strings.CutPrefix(key, endpointlist.ServicePrefix); ok {
		return store.ServicePrefix + name
	}
	return fmt.Sprintf("%s%x", store.DiscoveredPrefix, sha256.Sum256([]byte(key)))
}

// current returns the stored lists. It caches the snapshot and decodes only the lists that have changed.
func (r *records) current() *snapshot {
	r.mu.Lock()
	defer r.mu.Unlock()
	set, signingKey := r.store.EntrySet(), r.key()
	old := r.last
	if old == nil || !bytes.Equal(old.signingKey, signingKey) {
		old = &snapshot{}
	} else if old.version.GetEpoch() == set.Epoch && r.changes == set.Changes {
		return old
	}
	r.changes = set.Changes
	version := &fleetv1.EndpointVersion{Epoch: set.Epoch}
	var entries []store.Entry
	for _, prefix := range []string{store.ServicePrefix, store.DiscoveredPrefix} {
		version.Number = max(version.Number, set.Removals(strings.TrimSuffix(prefix, "/")).Last)
		for _, e := range set.WithPrefix(prefix) {
			version.Number, entries = max(version.Number, e.Changed), append(entries, e)
		}
	}
	if old.version != nil && proto.Equal(old.version, version) {
		return old
	}
	r.last = &snapshot{version, signingKey, make(map[string]*record, len(entries)), make(map[string]*record, len(entries))}
	for _, e := range entries {
		known := old.byEntry[e.Key]
		if known == nil || !bytes.Equal(known.value, e.Value) {
			list, err := decode(e.Value)
			if err != nil {
				r.logger.Error("cannot decode a stored endpoint list", "entry", e.Key, "error", err)
				continue
			}
			known = &record{e.Value, list, endpointlist.Sign(signingKey, list.GetKey(), servedEndpoints(list))}
		}
		r.last.byKey[known.list.GetKey()], r.last.byEntry[e.Key] = known, known
	}
	return r.last
}

// update stores the list that edit returns, or removes the list if edit returns nil. edit receives the stored
// list, or nil, and must not modify it; returning it unchanged skips the write. edit is called again after a
// concurrent change. update returns the number of bytes written.
func (r *records) update(
	ctx context.Context, key string, edit func(*storev1.MemberList) (*storev1.MemberList, error),
) (size int, err error) {
	for {
		s := r.current()
		old := cmp.Or(s.byKey[key], &record{})
		next, err := edit(old.list)
		if err != nil || next == old.list {
			return 0, err
		}
		if old.list == nil && len(s.byKey) >= maxLists {
			return 0, fmt.Errorf("%w: more than %d services", ErrLimit, maxLists)
		}
		var value []byte
		if next != nil {
			next.Key = key
			if value, err = encode(next); err != nil {
				return 0, err
			}
		}
		err = r.store.PutEntry(ctx, entryKey(key), value, old.value)
		if !errors.Is(err, store.ErrConflict) || ctx.Err() != nil || r.current() == s {
			return len(value), err
		}
	}
}

func encode(list *storev1.MemberList) ([]byte, error) {
	if n := len(list.GetMembers()); n > model.MaxEndpoints {
		return nil, fmt.Errorf("%w: %d endpoints (limit %d)", ErrLimit, n, model.MaxEndpoints)
	}
	slices.SortFunc(list.GetMembers(), compareMembers)
	plain, err := proto.Marshal(list)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	w, err := flate.NewWriter(&out, 4) // higher levels barely improve address compression
	if err != nil {
		return nil, err
	}
	_, err = w.Write(plain)
	if err = cmp.Or(err, w.Close()); err != nil {
		return nil, err
	}
	if out.Len() > store.MaxEntryBytes && len(list.Deploys) > 0 && !NeedsLeader(list.Deploys[0]) {
		return encode(&storev1.MemberList{Key: list.Key, Members: list.Members}) // history must not displace members
	}
	if out.Len() > store.MaxEntryBytes {
		return nil, fmt.Errorf("%w: compressed endpoint list is %d KiB (limit %d KiB)",
			ErrLimit, out.Len()>>10, store.MaxEntryBytes>>10)
	}
	return out.Bytes(), nil
}

func decode(value []byte) (*storev1.MemberList, error) {
	plain, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(value)), maxListBytes))
	if err != nil {
		return nil, err
	}
	list := &storev1.MemberList{}
	return list, proto.Unmarshal(plain, list)
}

// MergeEntries returns a service's current entry with the history and the unexpired members of a saved entry added.
func MergeEntries(current, saved []byte, now time.Time) ([]byte, error) {
	list, err := decode(current)
	if err != nil {
		return nil, err
	}
	old, err := decode(saved)
	if err != nil {
		return nil, err
	}
	mergeHistory(list, old)
	known := list.GetMembers()
	for _, m := range old.GetMembers() {
		_, found := slices.BinarySearchFunc(known, m, compareMembers)
		if !found && (m.GetExpires() == nil || m.GetExpires().AsTime().After(now)) {
			list.Members = append(list.Members, m)
		}
	}
	return encode(list)
}

func compareMembers(a, b *storev1.Member) int {
	return cmp.Or(strings.Compare(a.GetAddress(), b.GetAddress()), strings.Compare(a.GetNode(), b.GetNode()),
		strings.Compare(a.GetContainer(), b.GetContainer()))
}

func EndpointsOf(members []*storev1.Member) []model.Endpoint {
	endpoints := make([]model.Endpoint, len(members))
	for i, m := range members {
		endpoints[i] = model.Endpoint{Address: m.GetAddress(), Weight: m.GetWeight(), State: model.EndpointState(m.GetState())}
	}
	return endpointlist.Normalize(endpoints)
}
