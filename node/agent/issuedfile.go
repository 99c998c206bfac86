package agent

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/datafile"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// issuedFile stores issued certificates with their keys, and pending challenges. It consists of a version
// line, an encoded fleet.v1.Issued, and the SHA-256 of both.
const issuedFile = "issued-certificates"

const (
	issuedFormat  = "pyserve issued certificates %d\n"
	issuedVersion = 1
)

// readIssued reads the file. It returns nil if the file does not exist.
func readIssued(dataDir string) (*fleetv1.Issued, error) {
	data, err := os.ReadFile(filepath.Join(dataDir, issuedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	m, err := decodeIssuedFile(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", issuedFile, err)
	}
	return m, nil
}

func decodeIssuedFile(data []byte) (*fleetv1.Issued, error) {
	line, _, _ := bytes.Cut(data, []byte("\n"))
	version := 0
	if _, err := fmt.Sscanf(string(line)+"\n", issuedFormat, &version); err != nil || version < 1 {
		return nil, errors.New("corrupt file, or not an issued certificates file")
	}
	if err := datafile.Check(version, issuedVersion); err != nil {
		return nil, err
	}
	end := len(data) - sha256.Size
	if end < len(line)+1 || sha256.Sum256(data[:end]) != [sha256.Size]byte(data[end:]) {
		return nil, errors.New("corrupt file: checksum mismatch")
	}
	m := &fleetv1.Issued{}
	return m, proto.Unmarshal(data[len(line)+1:end], m)
}

func writeIssued(dataDir string, entries map[string][]byte, version *fleetv1.IssuedVersion) error {
	m := &fleetv1.Issued{Complete: true, Version: version}
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		m.Stored = append(m.Stored, &fleetv1.IssuedEntry{Key: key, Value: entries[key]})
	}
	data, err := proto.MarshalOptions{}.MarshalAppend(fmt.Appendf(nil, issuedFormat, issuedVersion), m)
	if err != nil {
		return err
	}
	sum := sha256.Sum256(data)
	return datafile.WriteFile(filepath.Join(dataDir, issuedFile), append(data, sum[:]...))
}

// newerVersionError returns err if it indicates that a newer PyServe version wrote the file, and nil otherwise.
// Such a file must not be overwritten.
func newerVersionError(err error) error {
	if errors.As(err, new(*datafile.VersionError)) {
		return err
	}
	return nil
}
