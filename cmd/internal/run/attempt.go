package run

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
)

// attemptFile is in the control node's directory, so that it is removed together with the history.
const attemptFile = "last-attempt.json"

// attempt is the result of applying the config file. Release 0.4.0 stores only the first three fields.
type attempt struct {
	Digest   string `json:"digest"`             // see [configsource.Config.Digest]
	Error    string `json:"error,omitempty"`    // why the file was refused or rolled back
	Revision uint64 `json:"revision,omitempty"` // the active revision after the error

	// Transient is set if the error is due to the machine or to an unreachable backend.
	Transient bool `json:"transient,omitempty"`
	// Flags is the [quickconfig.Fingerprint] of the config, or "" for a config file.
	Flags string `json:"flags,omitempty"`
	// PreviousFlags is the result of appliedFlags before this attempt.
	PreviousFlags string    `json:"previous_flags,omitempty"`
	Time          time.Time `json:"time,omitzero"`
}

// appliedFlags returns the fingerprint of the latest attempt that has succeeded.
func (a attempt) appliedFlags() string {
	if a.Error != "" {
		return a.PreviousFlags
	}
	return a.Flags
}

// failing reports whether the attempt has failed, and no later revision has superseded it.
func (a attempt) failing(active uint64) bool { return a.Error != "" && active <= a.Revision }

// activeConfig describes the cluster's active revision.
type activeConfig struct {
	revision uint64 // zero if the store is new
	digest   string
	flags    string // the [quickconfig.Fingerprint] of its config file
}

// needsApply reports whether next is attempted, at startup or on a reload.
func needsApply(last, next attempt, active activeConfig, reload bool) bool {
	superseded := next.Flags != "" && next.Flags != active.flags
	switch {
	case active.revision == 0:
		return true
	case superseded && next.Flags == last.appliedFlags():
		return false // only changed flags undo a later apply
	case last.failing(active.revision) && (reload || last.Transient):
		return true
	case superseded && next.Flags == last.Flags:
		return false
	}
	return reload || next.Digest != last.Digest
}

// loadAttempt returns the last attempt, or zero if there was none.
func loadAttempt(controlDir string) (attempt, error) {
	data, err := os.ReadFile(filepath.Join(controlDir, attemptFile))
	if errors.Is(err, fs.ErrNotExist) {
		return attempt{}, nil
	}
	if err != nil {
		return attempt{}, err
	}

	var a attempt
	if _, err := datafile.Decode(data, &a, 1); err != nil {
		return attempt{}, err
	}
	return a, nil
}

func (a attempt) save(controlDir string) error {
	data, err := datafile.Encode(a, nil)
	if err != nil {
		return err
	}
	return datafile.WriteFile(filepath.Join(controlDir, attemptFile), data)
}
