package store

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// CommandVersion is the highest version of commands that this program reads.
const CommandVersion = 9

// releasedVersion is what the controls of 0.1.0 read. They do not report a version.
const releasedVersion = 4

// rolloutVersion is the first version that has rollouts in waves. An earlier leader would ignore their entry, and apply another revision
// in the middle.
const rolloutVersion = 8

// versions states which version of commands each action needs. Raise the highest version for a new action, and for a
// new field that an older control must not ignore.
type versions struct {
	highest uint32
	actions map[protoreflect.Name]uint32 // by the field of Command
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

// of returns the lowest version that has the command's action.
func (v versions) of(c *storev1.Command) uint32 {
	if strings.HasPrefix(c.GetPutEntry().GetEntry().GetKey(), rolloutPrefix) {
		return rolloutVersion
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

// ErrTooOld means that a control must be upgraded first.
var ErrTooOld = errors.New("upgrade the controls first")

// CommandVersion returns the highest version of commands that this control reads.
func (r *Replica) CommandVersion() uint32 { return r.machine.seal.versions.highest }

// ClusterVersion returns the highest version of commands that every control reads. It rises when the last control has
// been upgraded. Commands of later versions are refused.
func (r *Replica) ClusterVersion() uint32 {
	version := r.CommandVersion()
	for _, server := range r.Servers() {
		if server.ID != r.id {
			version = min(version, server.CommandVersion)
		}
	}
	return max(version, r.machine.usedVersion())
}

// checkVersion returns [ErrTooOld] with the names of the controls that could not read a command of this version.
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
	return refused{fmt.Errorf("%w: this change needs a newer version of pyserve on %s; a control that is gone for good also counts until pyservectl control remove NAME",
		ErrTooOld, strings.Join(old, ", "))}
}

// ReportedVersion returns the highest version of commands that a control reads, from what it has reported; 0: nothing.
func ReportedVersion(reported uint32) uint32 {
	if reported == 0 {
		return releasedVersion
	}
	return reported
}
