package agent

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/challenge"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/upstream"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Key prefixes of the state that the control node sends alongside the bundle: issued certificates, pending
// challenges, drained backends and routes in maintenance.
const (
	certificatePrefix = "certificate/"
	challengePrefix   = "challenge/"
	drainedPrefix     = "drained/"
	maintenancePrefix = "maintenance/"
)

// issuedSaveInterval is the minimum delay between writes after a failure, or if the file exceeds
// smallIssuedBytes. Thousands of certificates take megabytes, and several may be issued per second.
const (
	issuedSaveInterval = 5 * time.Second
	smallIssuedBytes   = 1 << 20
)

// issuedState holds the ACME certificates and pending challenges.
type issuedState struct {
	entries   map[string][]byte // encoded entries by key; copied on write
	version   *fleetv1.IssuedVersion
	lastPurge uint64                 // sequence number of the last applied purge
	purged    map[uint64]uint64      // as in fleetv1.Status
	invalid   error                  // error for unusable entries, or nil
	awaited   *fleetv1.IssuedVersion // the cache is suspended until this version; may be nil
	// unsaved is set while the file is stale, and saveFailed is the write error. saved is the time of the
	// last write attempt.
	unsaved    bool
	saveFailed error
	saved      time.Time
}

// loadIssued activates the issued certificates and related state saved on disk, for use until a control node is
// reached.
func (a *Agent) loadIssued() {
	m, err := readIssued(a.options.DataDir)
	if err != nil {
		a.options.Logger.Error("cannot use the issued certificates on disk; waiting for a control node", "reason", err)
		a.issued.saveFailed = newerVersionError(err)
	}
	if len(m.GetStored()) > 0 {
		a.useIssued(entriesOf(m), m.GetVersion(), true)
	}
}

func entriesOf(m *fleetv1.Issued) map[string][]byte {
	out := make(map[string][]byte, len(m.GetStored()))
	for _, e := range m.GetStored() {
		out[e.GetKey()] = e.GetValue()
	}
	return out
}

// addIssued handles one part of an Issued update; the last part carries the version. After the last part, the
// node applies and confirms the update immediately, because an ACME validation may be waiting for it.
func (s *session) addIssued(m *fleetv1.Issued) error {
	a := s.agent
	if s.issued == nil {
		s.issued = map[string][]byte{}
		if !m.GetComplete() {
			maps.Copy(s.issued, a.issued.entries)
		}
	}
	for _, key := range m.GetRemoved() {
		delete(s.issued, key)
	}
	for _, key := range m.GetKept() {
		value, ok := a.issued.entries[key]
		if !ok {
			a.issued.version = &fleetv1.IssuedVersion{} // request a full update on the next stream
			return fmt.Errorf("control node marked entry %q as unchanged, but this node does not have it", key)
		}
		s.issued[key] = value
	}
	for _, e := range m.GetStored() {
		s.issued[e.GetKey()] = e.GetValue()
	}
	if m.GetVersion() == nil {
		return nil
	}
	urgent := !onlyPurgesDiffer(a.issued.entries, s.issued) // the cache does not survive a restart
	a.useIssued(s.issued, m.GetVersion(), false)
	if a.issued.awaited != nil {
		a.resumeIfCaughtUp()
	}
	s.issued = nil
	a.issued.unsaved = true
	if urgent {
		a.saveIssued(false)
	}
	return s.sendStatus(false)
}

// useIssued replaces the node's certificates and challenges without saving them. saved is set if
// they were read from disk.
func (a *Agent) useIssued(next map[string][]byte, version *fleetv1.IssuedVersion, saved bool) {
	state := &a.issued
	before := state.entries
	state.entries, state.version = next, version
	var problems []error
	if state.invalid != nil || changed(before, next, certificatePrefix) {
		problems = append(problems, a.useCertificates())
	}
	if state.invalid != nil || changed(before, next, challengePrefix) {
		problems = append(problems, a.useChallenges())
	}
	if state.invalid != nil || changed(before, next, drainedPrefix) {
		problems = append(problems, a.useDrained())
	}
	if state.invalid != nil || changed(before, next, maintenancePrefix) {
		problems = append(problems, a.useMaintenance())
	}
	if state.invalid != nil || changed(before, next, model.SessionKeyEntry) {
		problems = append(problems, a.options.Node.SetSessionKey(next[model.SessionKeyEntry]))
	}
	if changed(before, next, purgePrefix) {
		problems = append(problems, a.usePurges(before, saved))
	}
	if problems == nil {
		return
	}
	if state.invalid = errors.Join(problems...); state.invalid != nil {
		a.options.Logger.Error("cannot use some issued entries", "reason", state.invalid)
	}
}

// changed reports whether any entry with the given prefix differs between before and next.
func changed(before, next map[string][]byte, prefix string) bool {
	for key, value := range next {
		if strings.HasPrefix(key, prefix) && !bytes.Equal(before[key], value) {
			return true
		}
	}
	for key := range before {
		if _, ok := next[key]; strings.HasPrefix(key, prefix) && !ok {
			return true
		}
	}
	return false
}

func (a *Agent) useCertificates() error {
	var all []certificates.Pair
	return errors.Join(decodeIssued(a.issued.entries, certificatePrefix, func(m *fleetv1.IssuedCertificate) {
		all = append(all, certificates.Pair{Chain: m.GetChainPem(), Key: m.GetKeyPem(), Local: m.GetLocal()})
	}), a.options.Node.SetIssuedCertificates(all))
}

func (a *Agent) useChallenges() error {
	var all []challenge.Challenge
	return errors.Join(decodeIssued(a.issued.entries, challengePrefix, func(m *fleetv1.Challenge) {
		all = append(all, challenge.Challenge{
			Host: m.GetHost(), Type: m.GetType(), Token: m.GetToken(), KeyAuthorization: m.GetKeyAuthorization(),
		})
	}), a.options.Node.SetChallenges(all))
}

func (a *Agent) useDrained() error {
	all := map[string]upstream.Drain{}
	err := decodeIssued(a.issued.entries, drainedPrefix, func(m *fleetv1.DrainedBackend) {
		all[m.GetAddress()] = upstream.Drain{
			Reason: takenBy("drained", m.GetAuthor(), m.GetMessage()), Since: m.GetSince().AsTime(),
		}
	})
	a.options.Node.SetDrained(all)
	return err
}

func takenBy(what, author, message string) string {
	text := what + " by " + author
	if message != "" {
		text += ": " + message
	}
	return text
}

func (a *Agent) useMaintenance() error {
	all := map[string]proxy.Maintenance{}
	var problems []error
	err := decodeIssued(a.issued.entries, maintenancePrefix, func(m *fleetv1.Maintenance) {
		closed := proxy.Maintenance{Until: m.GetUntil().AsTime()}
		for _, allowed := range m.GetAllow() {
			network, err := netip.ParsePrefix(allowed)
			if err != nil {
				problems = append(problems, fmt.Errorf("maintenance allow list for route %s: %w", m.GetRoute(), err))
				continue
			}
			closed.Allow = append(closed.Allow, network)
		}
		all[m.GetRoute()] = closed
	})
	a.options.Node.SetMaintenance(all)
	return errors.Join(append(problems, err)...)
}

// decodeIssued unmarshals each entry whose key has the given prefix and calls use with the result, in key order.
func decodeIssued[M any, P interface {
	*M
	proto.Message
}](entries map[string][]byte, prefix string, use func(P)) error {
	var problems []error
	var keys []string
	for key := range entries {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	for _, key := range keys {
		m := P(new(M))
		if err := proto.Unmarshal(entries[key], m); err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", key, err))
			continue
		}
		use(m)
	}
	return errors.Join(problems...)
}

// saveIssued writes the issued certificates file if it is stale. Writes are rate-limited by [issuedSaveInterval]
// unless now is true.
func (a *Agent) saveIssued(now bool) {
	state := &a.issued
	if !state.unsaved || newerVersionError(state.saveFailed) != nil {
		return
	}
	size := 0
	for _, value := range state.entries {
		size += len(value)
	}
	wait := state.saveFailed != nil || size > smallIssuedBytes
	if !now && wait && a.options.Now().Sub(state.saved).Abs() < issuedSaveInterval {
		return
	}
	state.saved = a.options.Now()
	before := state.saveFailed
	state.saveFailed = writeIssued(a.options.DataDir, state.entries, state.version)
	state.unsaved = state.saveFailed != nil
	if state.saveFailed != nil && before == nil {
		a.options.Logger.Error("cannot save the issued certificates; serving them from memory and retrying",
			"error", state.saveFailed)
	}
}

// issuedNotes returns the problems with issued certificates to show in the node's status.
func (a *Agent) issuedNotes() (notes []string) {
	if err := a.issued.saveFailed; err != nil && a.issued.unsaved {
		notes = append(notes, fmt.Sprintf("issued certificates are not saved on disk; "+
			"a restart without a control node would serve older certificates: %v", err))
	}
	if err := a.issued.invalid; err != nil {
		notes = append(notes, fmt.Sprintf("cannot use some issued entries: %s",
			strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	return notes
}
