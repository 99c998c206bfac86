package access

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// EnsureFiles writes a token to each token file that is missing or holds no valid token. The token is stored before its file is
// written, so that a file never holds an unknown token.
func (t *Tokens) EnsureFiles(ctx context.Context) error {
	for file, kind := range TokenFiles {
		if err := t.ensureFile(ctx, filepath.Join(t.options.DataDir, file), kind); err != nil {
			return err
		}
	}
	return nil
}

func (t *Tokens) ensureFile(ctx context.Context, path string, kind identity.TokenKind) error {
	data, err := os.ReadFile(path)
	exists := err == nil
	if !exists && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("look for the token: %w", err)
	}
	current := strings.TrimSpace(string(data))
	chosen, err := t.presharedToken(ctx, kind, current)
	if err != nil {
		return err
	}
	invalid := identity.CheckToken(current, kind, t.Record)
	if exists && invalid == nil {
		return nil
	}
	token := chosen
	if token == "" {
		if token, _, err = t.Create(t.atStart(ctx), TokenRequest{Kind: kind, Author: replication.ControlAuthor(t.options.Name)}); err != nil {
			return fmt.Errorf("register the token of %s: %w", path, err)
		}
	}
	if exists {
		t.quarantineIfCorrupt(path, identity.TokenID(current), invalid)
	}
	return datafile.WriteFile(path, []byte(token+"\n"))
}

// atStart returns a context for the audit entries of what control changes by itself.
func (t *Tokens) atStart(ctx context.Context) context.Context {
	ctx, _ = audit.Begin(ctx, t.options.Name, identity.RoleControl.String(), "", "Start")
	return ctx
}

// quarantineIfCorrupt keeps a copy of a damaged token file before it is replaced, but not of a revoked token. It logs the
// reason.
func (t *Tokens) quarantineIfCorrupt(path, id string, invalid error) {
	_, known := t.store.Token(id)
	switch {
	case !errors.Is(invalid, identity.ErrTokenUnknown):
		quarantine(t.options.Logger, path, invalid.Error())
	case known:
		quarantine(t.options.Logger, path, "its secret is not that of token "+id)
	default:
		t.options.Logger.Info("a token file of the data directory holds a revoked token; writing a new one", "file", path, "id", id)
	}
}

// DeferFiles leaves the token files to EnsurePendingFiles, because the cluster has no leader yet.
func (t *Tokens) DeferFiles() { t.filesPending.Store(true) }

// EnsurePendingFiles does what EnsureFiles could not do at the start, once the cluster has a leader.
func (t *Tokens) EnsurePendingFiles(ctx context.Context) {
	if !t.filesPending.Load() || !t.store.Replica.CaughtUp() {
		return
	}
	if err := t.EnsureFiles(ctx); err != nil {
		t.options.Logger.Error("cannot check the token files; trying again", "error", err)
		return
	}
	t.filesPending.Store(false)
}

// repinFiles writes the hash of the current certificate authority into this control's token files.
func (t *Tokens) repinFiles() error {
	for file := range TokenFiles {
		path := filepath.Join(t.options.DataDir, file)
		data, err := os.ReadFile(path)
		if err != nil {
			continue // EnsureFiles creates it at the next start
		}
		if pinned, changed := t.ca.Repin(strings.TrimSpace(string(data))); changed {
			if err := datafile.WriteFile(path, []byte(pinned+"\n")); err != nil {
				return err
			}
		}
	}
	return nil
}

// corruptSuffix is appended to the name of a damaged file. The file may still contain a secret.
const corruptSuffix = ".damaged"

// quarantine renames a damaged file of the data directory, so that it can be examined, and makes it readable by its owner
// only. It replaces an earlier copy. A failure is only logged: the file is written anew in any case.
func quarantine(logger *slog.Logger, path, reason string) {
	aside := path + corruptSuffix
	err := os.Chmod(path, 0o600)
	if err == nil {
		err = os.Rename(path, aside)
	}
	if err != nil {
		logger.Warn("a damaged file of the data directory is written anew; its content cannot be kept", "file", path, "reason", reason, "error", err)
		return
	}
	logger.Warn("a damaged file of the data directory is written anew; copies of it elsewhere remain valid",
		"file", path, "reason", reason, "kept", aside)
}

// presharedToken returns the token that the user has chosen, in the form of a token file, or "" if there is none or the cluster does
// not accept it. In the first start of a cluster it registers the token. current is the content of the token file: if it was
// brought along with the cluster's identity, it counts as chosen too.
func (t *Tokens) presharedToken(ctx context.Context, kind identity.TokenKind, current string) (string, error) {
	first, token := t.options.FirstStart(), ""
	if t.options.PresharedToken != nil {
		chosen, err := t.options.PresharedToken(kind)
		switch {
		case err != nil && first:
			return "", err
		case err != nil:
			t.options.Logger.Info("cannot read the chosen token; it is needed for the first start only", "kind", kind.String(), "error", err)
		case chosen != nil:
			ca := t.ca.Hash()
			token = chosen.Pinned(ca[:])
		}
	}
	if token == "" && first && t.ca.HasPin(current) {
		token = current
	}
	if token == "" || identity.CheckToken(token, kind, t.Record) == nil {
		return token, nil
	}
	if !first {
		t.options.Logger.Warn("the cluster does not know the chosen token: the file has changed since the cluster's first start, or the token was revoked. "+
			"Tokens in use stay as they are; pyservectl token create makes further ones", "kind", kind.String())
		return "", nil
	}
	record, err := identity.RecordOf(token, kind, t.options.Now())
	if err != nil {
		return "", nil // the file is damaged, and is replaced
	}
	ctx = t.atStart(ctx)
	stored := store.Token{ID: record.ID, Kind: kind.String(), Hash: record.Hash, Created: record.Created, Author: "control " + t.options.Name}
	audit.Describe(ctx, "%s token %s, %s", stored.Kind, stored.ID, describeLimits(stored))
	if err := t.store.PutToken(ctx, stored); err != nil {
		return "", fmt.Errorf("register the chosen %s token: %w", kind, err)
	}
	t.options.Logger.Info("registered the chosen token", "id", stored.ID, "kind", stored.Kind)
	return token, nil
}
