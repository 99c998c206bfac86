package run

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/node/agent"
)

// Files in the node's directory, which outlast the loss of its identity and of the store.
const (
	nameFile    = "name"
	revokedFile = "revoked"
)

// storedName returns the node's name at the last start, or "" if it is unknown.
func (p *Process) storedName() string {
	data, err := os.ReadFile(filepath.Join(p.options.NodeDir(), nameFile))
	name := strings.TrimSpace(string(data))
	if err != nil || identity.CheckName(name) != nil {
		return ""
	}
	return name
}

func (p *Process) storeName() {
	if p.storedName() == p.options.Name {
		return
	}
	path := filepath.Join(p.options.NodeDir(), nameFile)
	if err := datafile.WriteFile(path, []byte(p.options.Name+"\n")); err != nil {
		p.logger.Warn("cannot store the node's name", "error", err)
	}
}

func (p *Process) isRevoked() bool {
	_, err := os.Stat(filepath.Join(p.options.NodeDir(), revokedFile))
	return err == nil
}

// setRevoked creates or removes the mark that keeps a new store from enrolling a revoked node.
func (p *Process) setRevoked(revoked bool) {
	var err error
	switch path := filepath.Join(p.options.NodeDir(), revokedFile); {
	case revoked == p.isRevoked():
	case revoked:
		err = datafile.WriteFile(path, nil)
	default:
		err = os.Remove(path)
	}
	if err != nil {
		p.logger.Warn("cannot update the node's revocation mark", "error", err)
	}
}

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

	name, file := p.options.Name, shellPath(filepath.Join(p.options.NodeDir(), agent.IdentityFile))
	token, err := c.OwnNodeToken(ctx, control.OwnNode{
		Name: name, KeyHash: keyHash, Removed: keyHash == nil && p.identityRemoved, Revoked: p.isRevoked(),
	})
	switch {
	case errors.Is(err, control.ErrOwnNodeRevoked):
		p.setRevoked(true)
		return "", fmt.Errorf("%w; to enroll it again, remove %s and restart pyserve run", err, file)
	case errors.Is(err, control.ErrOwnNameTaken):
		p.setRevoked(true)
		return "", fmt.Errorf("%w; remove %s and restart pyserve run, either with another --name or after "+
			"pyservectl node revoke %s", err, file, name)
	}
	return token, err
}

// withRemedy adds the remedy for corrupt files to an error of the control node, unless the cause is
// the machine.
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
