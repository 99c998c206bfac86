package run

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/node/agent"
)

// listenError is a failure to open a socket of the control node.
type listenError struct{ error }

func (e listenError) Unwrap() error { return e.error }

// mayListenLater reports whether err can end without a change of flags.
func mayListenLater(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || isAddressMissing(err)
}

func isAddressMissing(err error) bool {
	return errors.Is(err, syscall.EADDRNOTAVAIL) || errors.As(err, new(*net.DNSError))
}

// joinToken implements [agent.Options.OwnToken]. It waits for a control node that is starting.
func (p *Process) joinToken(ctx context.Context, keyHash []byte) (string, error) {
	c := p.control.Load()
	for ; c == nil; c = p.control.Load() {
		if p.controlFailure.Load() != nil {
			return "", errors.New("the control node has failed")
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return "", err
		}
	}

	name, identity := p.options.Name, shellPath(filepath.Join(p.options.NodeDir(), agent.IdentityFile))
	token, err := c.OwnNodeToken(ctx, control.OwnNode{
		Name: name, KeyHash: keyHash, Removed: keyHash == nil && p.identityRemoved,
	})
	switch {
	case errors.Is(err, control.ErrOwnNodeRevoked):
		return "", fmt.Errorf("%w; to enroll it again, remove %s and restart pyserve run", err, identity)
	case errors.Is(err, control.ErrOwnNameTaken):
		return "", fmt.Errorf("%w; remove %s and restart pyserve run, either with another --name or after "+
			"pyservectl node revoke %s", err, identity, name)
	}
	return token, err
}

// withRemedy adds the remedy for corrupt files to an error of the control node, unless the cause is the machine.
func (p *Process) withRemedy(err error) error {
	errno, isSystem := errors.AsType[syscall.Errno](err)
	isMachine := errors.As(err, new(listenError)) || isSystem && errno != syscall.ENOENT && errno != syscall.EIO
	if _, statErr := os.Stat(filepath.Join(p.options.ControlDir(), "store")); isMachine || statErr != nil {
		return err
	}

	return fmt.Errorf("%w; if a file is corrupt or missing and this is the only control node, stop pyserve run, "+
		"move %s aside, and start it again; to restore a backup, first put its keys in %s", err,
		shellPath(p.options.ControlDir()), shellPath(filepath.Join(p.options.ControlDir(), "identity")))
}
