package store

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// CommandVersion is the highest command version that this binary supports.
const CommandVersion = 11

// releasedVersion is the command version of pyserve 0.1.0, which does not report its command version.
const releasedVersion = 4

// rolloutVersion is the first command version that supports wave rollouts. An older leader would ignore the
// rollout entry and apply another revision mid-rollout.
const rolloutVersion = 8

// TeamPrefix is the key prefix for teams.
const TeamPrefix = "team/"

// teamsVersion is the first command version that supports teams. An older leader would drop the teams' routes,
// and would treat a team's forwarded call as unrestricted.
const teamsVersion = 9

// endpointsVersion is the first command version in which control nodes distribute endpoint lists.
const endpointsVersion = 9

// deploysVersion is the first command version in which a service's entry holds its deploys. An older leader would
// drop them, and would not withdraw an interrupted deploy.
const deploysVersion = 10

// SessionPrefix is the key prefix of the session key, which older control nodes would not send to their nodes.
const (
	SessionPrefix  = "session/"
	sessionVersion = 10
)

// localCAVersion is the first command version that supports the local CA.
const localCAVersion = 11

// versions maps each action to the command version it requires. Increment the highest supported version when
// adding an action, or a field that older control nodes must not ignore.
type versions struct {
	highest uint32
	actions map[protoreflect.Name]uint32 // required version, keyed by Command field name
}

func currentVersions() versions {
	return versions{highest: CommandVersion, actions: map[protoreflect.Name]uint32{
		"commit_revision": 3,
		"put_node":        3,
		"remove_node":     3,
		"put_token":       3,
		"put_server":      3,
		"remove_server":   3,
		"raise_epoch":     3,
		"remove_token":    3,
		"use_token":       3,
		"append_audit":    3,
		"set_authorities": 3,
		"put_context":     3,
		"revoke_context":  3,
		"set_gossip_keys": 4,
		"set_seal_keys":   5,
		"put_entry":       6,
		"upload_part":     uploadVersion,
		"commit_upload":   uploadVersion,
	}}
}

// of returns the lowest command version that supports c.
func (v versions) of(c *storev1.Command) uint32 {
	if strings.HasPrefix(c.GetPutEntry().GetEntry().GetKey(), rolloutPrefix) {
		return rolloutVersion
	}
	if strings.HasPrefix(c.GetPutEntry().GetEntry().GetKey(), TeamPrefix) {
		return teamsVersion
	}
	if kind := kindOf(c.GetPutEntry().GetEntry().GetKey()) + "/"; kind == ServicePrefix || kind == DiscoveredPrefix {
		return endpointsVersion
	}
	if strings.HasPrefix(c.GetPutEntry().GetEntry().GetKey(), SessionPrefix) {
		return sessionVersion
	}
	if c.GetPutEntry().GetEntry().GetKey() == LocalCAEntry {
		return localCAVersion
	}
	if skipsNumbers(c) {
		return gapsVersion
	}
	m := c.ProtoReflect()
	field := m.WhichOneof(m.Descriptor().Oneofs().ByName("action"))
	if field == nil {
		return v.highest
	}
	if needed, ok := v.actions[field.Name()]; ok {
		return needed
	}
	return v.highest
}

// ErrTooOld means that a control node must be upgraded first.
var ErrTooOld = errors.New("upgrade the control nodes first")

// CommandVersion returns the highest command version that this replica supports.
func (r *Replica) CommandVersion() uint32 { return r.machine.seal.versions.highest }

// ClusterVersion returns the highest command version that all control nodes support. Newer commands are
// rejected.
func (r *Replica) ClusterVersion() uint32 {
	version := r.CommandVersion()
	for _, server := range r.Servers() {
		if server.ID != r.id {
			version = min(version, server.CommandVersion)
		}
	}
	return max(version, r.machine.usedVersion())
}

// checkVersion returns [ErrTooOld] if any control node does not support the command version. The error names
// those nodes.
func (r *Replica) checkVersion(version uint32) error {
	if version <= r.ClusterVersion() {
		return nil
	}
	var old []string
	for _, server := range r.Servers() {
		if server.ID != r.id && server.CommandVersion < version {
			old = append(old, fmt.Sprintf("%s (%s)", server.Name, server.Version))
		}
	}
	return refused{fmt.Errorf("%w: this change requires a newer version of pyserve on %s; "+
		"if a control node is permanently gone, run pyservectl control remove NAME",
		ErrTooOld, strings.Join(old, ", "))}
}

// CheckDeploys returns [ErrTooOld] if any control node lacks support for deploys.
func (s *Store) CheckDeploys() error { return s.Replica.checkVersion(deploysVersion) }

// ReportedVersion returns a control node's highest supported command version, given the value that the control
// node reported. If reported is zero, meaning no version was reported, it returns releasedVersion.
func ReportedVersion(reported uint32) uint32 {
	if reported == 0 {
		return releasedVersion
	}
	return reported
}
