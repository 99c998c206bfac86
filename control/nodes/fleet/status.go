package fleet

import (
	"crypto/sha256"
	"net"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// Limits on the state stored per node. Anything beyond them is dropped.
const (
	maxBackends     = 500_000
	maxBackendBytes = 64 << 20
	maxRefusals     = 100
	maxNotes        = 10
	maxPurged       = 64
	maxListeners    = 200
	maxAddresses    = 16
	maxText         = 1 << 10
	maxOptions      = 10_000
)

// updateStatus stores a node's Status and reports whether anything except backends changed. The caller must not use m
// afterwards.
func (s *session) updateStatus(m *fleetv1.Status) (changed bool) {
	before, applied, refusals := s.node.Status, s.applied, describeRefusals(s.node.Refusals)
	if r := boundRelease(m.GetApplied()); r != nil {
		s.applied = r
	}
	s.node.Refusals = boundRefusals(m.GetRefusals())
	if m.GetBackendsFull() {
		clear(s.backends)
		clear(s.endpoints)
		s.backendBytes = 0
	}
	for _, b := range m.GetBackends() {
		s.setBackend(b)
	}
	s.node.Status = boundStatus(m)
	if s.fleet.options.Relayed {
		s.node.Host, _, _ = net.SplitHostPort(s.node.Status.GetGossipAddress()) // empty until the node joins gossip
	}
	return !proto.Equal(before, s.node.Status) || !proto.Equal(applied, s.applied) ||
		refusals != describeRefusals(s.node.Refusals)
}

// boundStatus strips the fields of m that are stored separately or too large to be valid.
func boundStatus(m *fleetv1.Status) *fleetv1.Status {
	if m == nil {
		return &fleetv1.Status{}
	}
	m.Applied, m.Refusals, m.Backends, m.BackendsFull = nil, nil, nil, false
	m.ProtoReflect().SetUnknown(nil)
	m.Listen, m.GossipAddress = clip(m.GetListen()), clip(m.GetGossipAddress())
	m.ConfigFileError, m.ConfigFileNotice = clip(m.GetConfigFileError()), clip(m.GetConfigFileNotice())
	m.Listeners = boundListeners(m.GetListeners())
	m.StaleNames = boundStaleNames(m.GetStaleNames())
	m.MissingSites = boundMissingSites(m.GetMissingSites())
	boundDiscovery(m)
	m.Logins = m.GetLogins()[:min(len(m.GetLogins()), model.MaxReportedLogins)]
	for i, l := range m.GetLogins() {
		m.Logins[i] = &fleetv1.Login{
			Route: clip(l.GetRoute()), Time: l.GetTime(), Failure: clip(l.GetFailure()),
		}
	}
	m.Issued = boundIssued(m.GetIssued())
	m.PublicAddresses = boundTexts(m.GetPublicAddresses(), maxAddresses)
	m.Unreachable = boundTexts(m.GetUnreachable(), maxAddresses)
	m.Notes = boundTexts(m.GetNotes(), maxNotes)
	m.GossipKeys, m.ReleaseKeys = keysDigest(m.GetGossipKeys()), keysDigest(m.GetReleaseKeys())
	if len(m.GetPurged()) > maxPurged {
		m.Purged = nil
	}
	if len(m.GetAuthority()) > sha256.Size {
		m.Authority = nil
	}
	return m
}

// reportNotes adds new notes to the journal. It returns a function that logs them, or nil.
func (s *session) reportNotes(before, now []string) (log func()) {
	fresh := slices.DeleteFunc(slices.Clone(now), func(note string) bool { return slices.Contains(before, note) })
	if len(fresh) == 0 {
		return nil
	}
	for _, note := range fresh {
		s.journalEvent(journal.NodeInTrouble, s.name, note)
	}
	return func() {
		for _, note := range fresh {
			s.fleet.options.Logger.Warn("node reports a problem", "node", s.name, "note", note)
		}
	}
}

func (s *session) setBackend(b *fleetv1.BackendStatus) {
	key := BackendKey{b.GetRoute(), b.GetAddress()}
	endpoints := b.GetEndpoints()
	b.Reason, b.Endpoints = clip(b.GetReason()), nil
	old, known := s.backends[key]
	size := s.backendBytes + proto.Size(b) - proto.Size(old)
	if !known && len(s.backends) >= maxBackends || size > maxBackendBytes {
		return
	}
	s.backends[key], s.backendBytes = b, size
	s.setEndpoints(key, endpoints)
}

// boundRelease returns r, or nil if it is too large to be valid. A follower forwards the release to the leader,
// and an oversized message would end the stream that carries the reports of all the follower's nodes.
func boundRelease(r *fleetv1.Release) *fleetv1.Release {
	if proto.Size(r) > maxText {
		return nil
	}
	return r
}

func boundRefusals(refusals []*fleetv1.Refusal) []*fleetv1.Refusal {
	refusals = refusals[:min(len(refusals), maxRefusals)]
	for _, r := range refusals {
		r.Field, r.Reason = clip(r.GetField()), clip(r.GetReason())
	}
	return refusals
}

func boundListeners(listeners []*fleetv1.ListenerStatus) []*fleetv1.ListenerStatus {
	listeners = listeners[:min(len(listeners), maxListeners)]
	for _, l := range listeners {
		l.Name, l.Listen = clip(l.GetName()), clip(l.GetListen())
	}
	return listeners
}

func boundMissingSites(sites []*sitev1.MissingSite) []*sitev1.MissingSite {
	sites = sites[:min(len(sites), sitestore.MaxReported)]
	for _, s := range sites {
		s.Site, s.Error = clip(s.GetSite()), clip(s.GetError())
	}
	return sites
}

func boundOptions(options []string) []string {
	options = options[:min(len(options), maxOptions)]
	return slices.DeleteFunc(options, func(option string) bool { return len(option) > maxText })
}

func boundTexts(texts []string, most int) []string {
	texts = texts[:min(len(texts), most)]
	for i := range texts {
		texts[i] = clip(texts[i])
	}
	return texts
}

// clip truncates a node-supplied string and escapes misleading characters, since it may originate from a
// backend.
func clip(text string) string { return visible.Short(text, maxText) }
