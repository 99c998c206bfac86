package bundle

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// trialMagic starts a trial mark. It is followed by the length-prefixed release, Tries as a uvarint, and a
// SHA-256 trailer.
const trialMagic = "pyserve trial 1\n"

// maxReleaseBytes is the maximum size of a release in a file.
const maxReleaseBytes = 1 << 10

// Trial marks a release that is being served but has not yet proved stable.
type Trial struct {
	Release *fleetv1.Release
	// Tries is the number of activations since the node's last clean stop: one more than the number of
	// crashes.
	Tries uint64
}

func (t Trial) marshal() ([]byte, error) {
	head, err := proto.Marshal(t.Release)
	if err != nil {
		return nil, fmt.Errorf("encode release: %w", err)
	}
	return seal(binary.AppendUvarint(appendField([]byte(trialMagic), head), t.Tries)), nil
}

func unmarshalTrial(data []byte) (*Trial, error) {
	r, err := unseal(trialMagic, data)
	if err != nil {
		return nil, err
	}
	t := &Trial{Release: &fleetv1.Release{}}
	if err := proto.Unmarshal(r.bytes(maxReleaseBytes), t.Release); err != nil {
		return nil, fmt.Errorf("decode release: %w", err)
	}
	t.Tries = r.uvarint(math.MaxUint64)
	return t, r.end()
}

// Trial returns the trial mark, or nil if there is none.
func (d *Directory) Trial() (*Trial, error) {
	data, err := d.read(trialFile, 2*maxReleaseBytes)
	if errors.Is(err, errMissing) {
		return nil, nil
	}
	var t *Trial
	if err == nil {
		t, err = unmarshalTrial(data)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(d.path, trialFile), err)
	}
	return t, nil
}

// SaveTrial replaces the trial mark. After an error, the file contains either the old or the new mark.
func (d *Directory) SaveTrial(t Trial) error {
	data, err := t.marshal()
	if err != nil {
		return err
	}
	file, err := d.writeTemporary(data)
	if err != nil {
		return fmt.Errorf("cannot write trial marker: %w", err)
	}
	if err := d.replace(file, trialFile); err != nil {
		d.fs.remove(file)
		return fmt.Errorf("cannot write trial marker: %w", err)
	}
	return nil
}

// ClearTrial removes the trial mark, if any.
func (d *Directory) ClearTrial() error {
	err := d.fs.remove(filepath.Join(d.path, trialFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = d.fs.sync(d.path)
	}
	if err != nil {
		return fmt.Errorf("cannot remove trial marker: %w", err)
	}
	return nil
}
