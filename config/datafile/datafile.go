// Package datafile provides what the files in the data directories have in common: atomic writes, a format version, and keys
// added by later releases. docs/files.md lists the files.
//
// A file without a version has version 1, since the released programs reject or ignore a key for it. A program that reads a
// higher version than it knows returns a [VersionError] and leaves the file as it is. Unknown keys are kept when the file is
// written again.
package datafile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
)

// VersionError means that a later program wrote the file in a format that this one does not know.
type VersionError struct {
	// Version is that of the file, Known the highest that this program reads.
	Version, Known int
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("a newer version of PyServe wrote it, in format %d, and this one reads only format %d: start the newer version again", e.Version, e.Known)
}

// Check returns a [VersionError] if version is higher than known. 0 stands for a file without a version.
func Check(version, known int) error {
	if version > known {
		return &VersionError{version, known}
	}
	return nil
}

// Unknown has the keys of a JSON object that this program does not know. It is immutable.
type Unknown map[string]json.RawMessage

// Decode decodes one JSON object into the struct that into points to, and returns the keys that the struct does not have.
// The key "version" is checked against known.
func Decode(data []byte, into any, known int) (Unknown, error) {
	var all Unknown
	decoder := json.NewDecoder(strings.NewReader(string(data)))
	if err := decoder.Decode(&all); err != nil {
		return nil, err
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("there is data after the object")
	}
	if raw, ok := all["version"]; ok {
		var version int
		if err := json.Unmarshal(raw, &version); err != nil {
			return nil, errors.New("the version is not a number")
		}
		if err := Check(version, known); err != nil {
			return nil, err
		}
	}
	if err := json.Unmarshal(data, into); err != nil {
		return nil, err
	}
	for _, field := range reflect.VisibleFields(reflect.TypeOf(into).Elem()) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		delete(all, name)
	}
	if len(all) == 0 {
		return nil, nil
	}
	return all, nil
}

// Encode encodes a struct as a JSON object together with the unknown keys that Decode returned.
func Encode(from any, unknown Unknown) ([]byte, error) {
	data, err := json.Marshal(from)
	if err != nil || len(unknown) == 0 {
		return data, err
	}
	rest, err := json.Marshal(unknown)
	if err != nil {
		return nil, err
	}
	return append(append(data[:len(data)-1], ','), rest[1:]...), nil
}
