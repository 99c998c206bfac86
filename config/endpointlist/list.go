// Package endpointlist signs, verifies and diffs the endpoint lists that control nodes send to nodes. It also validates
// the names and addresses in them. It does no I/O.
package endpointlist

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrSignature means that a list was not signed by a trusted key, or that a delta was applied to the wrong list.
var ErrSignature = errors.New("invalid signature")

// List is a signed endpoint list. It is immutable.
type List struct {
	// Key is the [model.DiscoveryKey] of the backends that use the list.
	Key string
	// Endpoints is non-nil and sorted by address, without duplicates.
	Endpoints []model.Endpoint
	// Signature is deterministic, so it also identifies the list's content.
	Signature []byte
}

// Sign returns a signed list. The endpoints must be sorted by address, without duplicates.
func Sign(private ed25519.PrivateKey, key string, endpoints []model.Endpoint) *List {
	if endpoints == nil {
		endpoints = []model.Endpoint{}
	}
	return &List{Key: key, Endpoints: endpoints, Signature: ed25519.Sign(private, signedData(key, endpoints))}
}

// signaturePrefix provides domain separation between endpoint lists and other data signed with the release key.
const signaturePrefix = "pyserve endpoints 1\n"

func signedData(key string, endpoints []model.Endpoint) []byte {
	sum := sha256.New()
	buf := append(binary.AppendUvarint(nil, uint64(len(key))), key...)
	sum.Write(buf)
	for _, e := range endpoints {
		buf = append(binary.AppendUvarint(buf[:0], uint64(len(e.Address))), e.Address...)
		buf = append(binary.BigEndian.AppendUint32(buf, e.Weight), byte(e.State))
		sum.Write(buf)
	}
	return sum.Sum([]byte(signaturePrefix))
}

// Message returns the changes from base to l, or all of l if base is nil.
func (l *List) Message(base *List) *fleetv1.EndpointList {
	m := &fleetv1.EndpointList{Key: l.Key, Delta: base != nil, Signature: l.Signature}
	var old []model.Endpoint
	if base != nil {
		old = base.Endpoints
	}
	for _, e := range l.Endpoints {
		for len(old) > 0 && old[0].Address < e.Address {
			m.Removed, old = append(m.Removed, old[0].Address), old[1:]
		}
		unchanged := len(old) > 0 && old[0] == e
		if len(old) > 0 && old[0].Address == e.Address {
			old = old[1:]
		}
		if !unchanged {
			m.Endpoints = append(m.Endpoints,
				&fleetv1.ListedEndpoint{Address: e.Address, Weight: e.Weight, State: uint32(e.State)})
		}
	}
	for _, e := range old {
		m.Removed = append(m.Removed, e.Address)
	}
	return m
}

// Apply returns the endpoint list that results from applying m, provided that one of the public keys in keys
// signed it. current is the existing list with the same discovery key, or nil if there is none.
func Apply(keys [][]byte, current *List, m *fleetv1.EndpointList) (*List, error) {
	var old []model.Endpoint
	if m.GetDelta() && current != nil {
		old = current.Endpoints
	}
	endpoints := merge(old, m.GetEndpoints(), m.GetRemoved())
	data := signedData(m.GetKey(), endpoints)
	if !slices.ContainsFunc(keys, func(key []byte) bool {
		return len(key) == ed25519.PublicKeySize && ed25519.Verify(key, data, m.GetSignature())
	}) {
		return nil, fmt.Errorf("endpoint list %.200q: %w", m.GetKey(), ErrSignature)
	}
	return &List{Key: m.GetKey(), Endpoints: endpoints, Signature: m.GetSignature()}, nil
}

// merge applies changes to a list. If the input is not sorted, the result fails verification.
func merge(old []model.Endpoint, changed []*fleetv1.ListedEndpoint, removed []string) []model.Endpoint {
	out := make([]model.Endpoint, 0, max(len(old)-len(removed), 0)+len(changed))
	takeChanged := func() {
		c := changed[0]
		out = append(out, model.Endpoint{Address: c.GetAddress(), Weight: c.GetWeight(),
			State: model.EndpointState(c.GetState())})
		changed = changed[1:]
	}
	for _, e := range old {
		for len(changed) > 0 && changed[0].GetAddress() < e.Address {
			takeChanged()
		}
		switch {
		case len(changed) > 0 && changed[0].GetAddress() == e.Address:
			takeChanged()
		case len(removed) > 0 && removed[0] == e.Address:
			removed = removed[1:]
		default:
			out = append(out, e)
		}
	}
	for len(changed) > 0 {
		takeChanged()
	}
	return out
}
