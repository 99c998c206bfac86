package bundle

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// fileMagic starts a bundle file. It is followed by the release (protobuf), the resource count, each
// resource's kind, name and body, and a SHA-256 trailer. Fields are prefixed with their uvarint length.
const fileMagic = "pyserve bundle 1\n"

// pieceBytes is the most that is hashed at once. Hashing is not preemptible, so a stop-the-world
// pause would otherwise stall requests for the whole bundle.
const pieceBytes = 32 << 10

// writeContent writes a bundle file without its trailer, and returns the number of bytes written.
// head is the encoded release. It uses a small buffer, since a copy of a large bundle would start a
// garbage collection.
func writeContent(w io.Writer, head []byte, b *Bundle) (size int64, err error) {
	buffer := appendField([]byte(fileMagic), head)
	buffer = binary.AppendUvarint(buffer, uint64(len(b.resources)))
	var pace Pace
	flush := func() error {
		for piece := range slices.Chunk(buffer, pieceBytes) {
			pace.LongStep()
			if _, err := w.Write(piece); err != nil {
				return err
			}
		}
		size += int64(len(buffer))
		buffer = buffer[:0]
		return nil
	}

	for _, r := range b.resources {
		if len(buffer)+len(r.Body) > pieceBytes {
			if err := flush(); err != nil {
				return 0, err
			}
		}
		buffer = appendField(buffer, r.Kind)
		buffer = appendField(buffer, r.Name)
		buffer = appendField(buffer, r.Body)
	}
	err = flush()
	return size, err
}

// seal appends the SHA-256 of data.
func seal(data []byte) []byte {
	sum := checksum(data)
	return append(data, sum[:]...)
}

// checksum returns the SHA-256 of data.
func checksum(data []byte) (sum Sum) {
	h := sha256.New()
	var pace Pace
	for piece := range slices.Chunk(data, pieceBytes) {
		pace.Step()
		h.Write(piece)
	}
	h.Sum(sum[:0])
	return sum
}

// unseal verifies the magic string and the checksum, and returns a reader for the data between them.
func unseal(magic string, data []byte) (*reader, error) {
	body, ok := bytes.CutPrefix(data, []byte(magic))
	if !ok {
		if err := checkVersion(magic, data); err != nil {
			return nil, err
		}
		return nil, errors.New("unknown file type or corrupt header")
	}
	if len(body) < sha256.Size {
		return nil, errors.New("truncated file")
	}
	end := len(data) - sha256.Size
	if checksum(data[:end]) != Sum(data[end:]) {
		return nil, errors.New("corrupt file: checksum mismatch")
	}
	return &reader{rest: body[:len(body)-sha256.Size]}, nil
}

// checkVersion returns a [datafile.VersionError] if the magic string at the start of data has a newer format
// version than magic.
func checkVersion(magic string, data []byte) error {
	known, version := 0, 0
	format := magic[:strings.LastIndexByte(magic, ' ')+1] + "%d\n"
	if _, err := fmt.Sscanf(magic, format, &known); err != nil {
		return err
	}
	if _, err := fmt.Sscanf(string(data[:min(len(data), len(magic)+8)]), format, &version); err != nil {
		return nil // not a file of this kind
	}
	return datafile.Check(version, known)
}

// Unmarshal decodes a bundle file and verifies its checksum, but not the release signature.
func Unmarshal(data []byte) (*fleetv1.Release, *Bundle, error) {
	r, err := unseal(fileMagic, data)
	if err != nil {
		return nil, nil, err
	}
	release := &fleetv1.Release{}
	if err := proto.Unmarshal(r.bytes(maxReleaseBytes), release); err != nil {
		return nil, nil, fmt.Errorf("decode release: %w", err)
	}
	count := r.uvarint(MaxResources)
	resources := make([]Resource, 0, min(count, uint64(len(r.rest)/3)))
	for range count {
		if r.err != nil {
			break
		}
		key := Key{model.Kind(r.bytes(64)), string(r.bytes(MaxNameBytes))}
		resources = append(resources, Resource{key, bytes.Clone(r.bytes(MaxBytes))})
	}
	if err := r.end(); err != nil {
		return nil, nil, err
	}
	b, err := New(resources)
	if err != nil {
		return nil, nil, err
	}
	return release, b, nil
}

// reader reads length-prefixed fields and keeps the first error.
type reader struct {
	rest []byte
	err  error
}

func (r *reader) uvarint(limit uint64) uint64 {
	v, n := binary.Uvarint(r.rest)
	switch {
	case r.err != nil:
		return 0
	case n <= 0 || v > limit:
		r.err = errors.New("malformed file: length out of bounds")
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

func (r *reader) bytes(limit uint64) []byte {
	n := r.uvarint(limit)
	if r.err == nil && n > uint64(len(r.rest)) {
		r.err = errors.New("malformed file: truncated field")
	}
	if r.err != nil {
		return nil
	}
	out := r.rest[:n]
	r.rest = r.rest[n:]
	return out
}

// end returns the first error, or an error if there is trailing data.
func (r *reader) end() error {
	if r.err == nil && len(r.rest) > 0 {
		return fmt.Errorf("malformed file: %d trailing bytes", len(r.rest))
	}
	return r.err
}
