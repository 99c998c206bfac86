package api

import (
	"errors"
	"fmt"
	"io"

	"github.com/pyserve/pyserve/control"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Upload limits. The config file itself is at most 10 MiB; the remainder is for its certificates.
const (
	maxUpload = 32 << 20
	maxFiles  = 10_000
)

// receiveDocument reassembles a config and its files. next returns [io.EOF] after the last part. A message
// without a part is an error rather than the end of input, because a truncated config may still be valid.
func receiveDocument(next func() (*operatorv1.FilePart, error)) (control.Document, error) {
	d := control.Document{Files: map[string][]byte{}}
	for size := 0; ; {
		part, err := next()
		switch {
		case errors.Is(err, io.EOF):
			return d, nil
		case err != nil:
			return d, err
		case part == nil:
			return d, fmt.Errorf("message contains no config data: %w", errMalformed)
		}
		name, data := part.GetName(), part.GetData()
		size += len(data) + len(name)
		if _, known := d.Files[name]; size > maxUpload || name != "" && !known && len(d.Files) == maxFiles {
			return d, fmt.Errorf("config upload exceeds %d MiB or %d files: %w", maxUpload>>20,
				maxFiles, errTooLarge)
		}
		if name == "" {
			d.Data = append(d.Data, data...)
		} else {
			d.Files[name] = append(d.Files[name], data...)
		}
	}
}
