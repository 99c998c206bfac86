package dnsrecords

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/visible"
)

// Hook runs a program for each change, one at a time:
//
//	PROGRAM present NAME VALUE           add a TXT record
//	PROGRAM cleanup NAME VALUE           remove it
//	PROGRAM set NAME TYPE TTL VALUE…     replace the A or AAAA records, or remove them if there is no VALUE
//
// TTL is in seconds. A non-zero exit code is a failure, with the end of the output as the reason. The program is
// responsible for protecting foreign records.
type Hook struct {
	program string
	timeout time.Duration
	running chan struct{} // capacity 1
}

// hookTimeout is the timeout for one hook run. Some providers take a minute to confirm a change.
const hookTimeout = 3 * time.Minute

// maxHookOutput is the number of trailing output bytes included in an error.
const maxHookOutput = 500

// NewHook returns a Hook that runs program, or an error if program is not executable.
func NewHook(program string) (*Hook, error) {
	path, err := exec.LookPath(program)
	if err != nil {
		if e, ok := errors.AsType[*exec.Error](err); ok {
			err = e.Err
		}
		return nil, fmt.Errorf("cannot run %s: %w", program, err)
	}
	if path, err = filepath.Abs(path); err != nil {
		return nil, err
	}
	return &Hook{path, hookTimeout, make(chan struct{}, 1)}, nil
}

// Present implements [Provider].
func (h *Hook) Present(ctx context.Context, name, value string) error {
	return h.run(ctx, "present", name, value)
}

// Cleanup implements [Provider].
func (h *Hook) Cleanup(ctx context.Context, name, value string) error {
	return h.run(ctx, "cleanup", name, value)
}

// Replace implements [Provider].
func (h *Hook) Replace(ctx context.Context, name string, family Family, next Set, _ ...[]netip.Addr) error {
	arguments := []string{"set", name, string(family), strconv.Itoa(int(next.TTL / time.Second))}
	for _, a := range next.Addresses {
		arguments = append(arguments, a.String())
	}
	return h.run(ctx, arguments...)
}

func (h *Hook) run(ctx context.Context, arguments ...string) error {
	select {
	case h.running <- struct{}{}:
		defer func() { <-h.running }()
	case <-ctx.Done():
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	output := &tail{}
	command := exec.CommandContext(ctx, h.program, arguments...)
	command.Stdout, command.Stderr = output, output
	command.Env = hookEnvironment(os.Environ())
	command.WaitDelay = time.Second // a child process may keep the output pipe open
	inOwnGroup(command)
	err := command.Run()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("timed out after %v", h.timeout)
	}
	if text := output.String(); text != "" {
		err = fmt.Errorf("%w: %s", err, text)
	}
	return fmt.Errorf("%s %s %s failed: %w", filepath.Base(h.program), arguments[0], arguments[1], err)
}

// hookEnvironment removes the PYSERVE_ variables, which can hold tokens. The DNS provider's credentials are kept.
func hookEnvironment(environment []string) (out []string) {
	for _, entry := range environment {
		if !strings.HasPrefix(entry, "PYSERVE_") {
			out = append(out, entry)
		}
	}
	return out
}

// tail is a writer that keeps only the last maxHookOutput bytes.
type tail struct{ data []byte }

func (t *tail) Write(p []byte) (int, error) {
	t.data = append(t.data, p[max(0, len(p)-maxHookOutput):]...)
	t.data = t.data[max(0, len(t.data)-maxHookOutput):]
	return len(p), nil
}

func (t *tail) String() string {
	return visible.Text(strings.Join(strings.Fields(string(bytes.ToValidUTF8(t.data, nil))), " "))
}
