package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/datafile"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// endpointFileName stores the endpoint lists. It consists of a version line and an encoded fleet.v1.EndpointUpdate. The
// lists' signatures detect corruption, and the modification time is when they were last known to be current.
const endpointFileName = "endpoint-lists"

const (
	endpointFormat  = "pyserve endpoint lists %d\n"
	endpointVersion = 1
	// A file smaller than smallEndpointFile bytes is written before a command's change is confirmed. A larger
	// one is written at most once per endpointSaveInterval.
	smallEndpointFile    = 64 << 10
	endpointSaveInterval = 5 * time.Second
	// touchInterval is the minimum interval between updates of the file's modification time, from which the age
	// of the endpoint lists is derived after a restart.
	touchInterval = 10 * time.Second
)

type endpointFile struct {
	path             string
	unsaved          bool  // the file is out of date
	err              error // result of the last write
	size             int
	written, touched time.Time
}

// read returns the saved endpoint lists and the file's modification time. The lists are nil if the file does not
// exist.
func (f *endpointFile) read() (_ *fleetv1.EndpointUpdate, modified time.Time, err error) {
	info, err := os.Stat(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, modified, nil
	}
	data, readErr := os.ReadFile(f.path)
	if err != nil || readErr != nil {
		return nil, modified, readErr
	}
	m, err := decodeEndpointFile(data)
	if err != nil {
		f.err = newerVersionError(err)
		return nil, modified, fmt.Errorf("%s: %w", endpointFileName, err)
	}
	f.size = len(data)
	return m, info.ModTime(), nil
}

func decodeEndpointFile(data []byte) (*fleetv1.EndpointUpdate, error) {
	line, body, _ := bytes.Cut(data, []byte("\n"))
	version := 0
	if _, err := fmt.Sscanf(string(line)+"\n", endpointFormat, &version); err != nil || version < 1 {
		return nil, errors.New("corrupt file: invalid header")
	}
	if err := datafile.Check(version, endpointVersion); err != nil {
		return nil, err
	}
	m := &fleetv1.EndpointUpdate{}
	if err := proto.Unmarshal(body, m); err != nil {
		return nil, fmt.Errorf("corrupt file: %w", err)
	}
	return m, nil
}

// due reports whether the file may be written now, given the limit on write frequency.
func (f *endpointFile) due(now time.Time) bool {
	return f.err == nil && f.size < smallEndpointFile || now.Sub(f.written).Abs() >= endpointSaveInterval
}

// write replaces the endpoint file, unless a newer PyServe version wrote it, and records the result in f.
func (f *endpointFile) write(m *fleetv1.EndpointUpdate, now time.Time) {
	if f.written = now; newerVersionError(f.err) != nil {
		return
	}
	data, err := proto.MarshalOptions{}.MarshalAppend(fmt.Appendf(nil, endpointFormat, endpointVersion), m)
	if err == nil {
		err = datafile.WriteFile(f.path, data)
	}
	f.err, f.unsaved, f.size = err, err != nil, len(data)
}

// touch updates the file's modification time, at most once per touchInterval, to record that the endpoint lists
// are current.
func (f *endpointFile) touch(now time.Time) {
	if !f.unsaved && now.Sub(f.touched).Abs() >= touchInterval {
		f.touched = now
		_ = os.Chtimes(f.path, time.Time{}, now) // a failure only overstates the age
	}
}

// notes returns the problem to show in the node's status, if any.
func (f *endpointFile) notes() []string {
	if f.err == nil || !f.unsaved {
		return nil
	}
	return []string{"endpoint lists are not saved on disk; a restart without a control node would use stale lists: " +
		f.err.Error()}
}
