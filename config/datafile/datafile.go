// Package datafile provides atomic writes, format versions and forward-compatible JSON for the files in data
// directories, which docs/reference/files.md lists.
//
// A file without a version is version 1, because released binaries reject or ignore a version key. A higher
// version yields a [VersionError] and leaves the file untouched. Unknown keys are preserved on rewrite.
package datafile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
)

// VersionError means that a file has a newer, unsupported format.
type VersionError struct {
	// Version is the file's version, and Known is the highest supported version.
	Version, Known int
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("written by a newer version of PyServe in format %d, but this version supports only format %d: "+
		"run the newer version", e.Version, e.Known)
}

// Check returns a [VersionError] if version exceeds known. Zero means unversioned.
func Check(version, known int) error {
	if version > known {
		return &VersionError{version, known}
	}
	return nil
}

// Unknown holds a JSON object's unrecognized keys. It is immutable.
type Unknown map[string]json.RawMessage

// Decode decodes a JSON object into a struct pointer and returns the unrecognized keys. It checks the
// "version" key against known.
func Decode(data []byte, into any, known int) (Unknown, error) {
	var all Unknown
	decoder := json.NewDecoder(strings.NewReader(string(data)))
	if err := decoder.Decode(&all); err != nil {
		return nil, err
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("unexpected data after the JSON object")
	}
	if raw, ok := all["version"]; ok {
		var version int
		if err := json.Unmarshal(raw, &version); err != nil {
			return nil, errors.New("version is not a number")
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
