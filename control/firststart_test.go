package control

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control/identity"
)

// choose returns options with a pre-shared join token.
func choose(t *testing.T, o Options) (Options, preshared.Token) {
	t.Helper()
	secret := make([]byte, 32)
	rand.Read(secret)
	token, err := preshared.Parse(preshared.Join, hex.EncodeToString(secret))
	if err != nil {
		t.Fatal(err)
	}
	o.PresharedToken = func(kind identity.TokenKind) (*preshared.Token, error) {
		if kind == identity.TokenJoin {
			return &token, nil
		}
		return nil, nil
	}
	return o, token
}

// pinned returns the token with the cluster CA's hash, as nodes send it.
func pinned(c *Control, token preshared.Token) string {
	hash := c.CAHash()
	return token.Pinned(hash[:])
}

// during starts a control node and stops it when use returns.
func during(t *testing.T, o Options, use func(*Control)) {
	t.Helper()
	c, err := New(o)
	if err == nil {
		err = c.Start(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	use(c)
	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
}

func TestPresharedTokenIsRegisteredAtTheFirstStart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o, token := choose(t, optionsFor(t.TempDir()))
		during(t, o, func(c *Control) {
			if err := enrolWith(t, c, pinned(c, token), "n1"); err != nil {
				t.Error(err)
			}
			if joinToken(t, c) != pinned(c, token) {
				t.Error("the token file has another token")
			}
			if _, err := os.Stat(filepath.Join(o.DataDir, firstStartFile)); err == nil {
				t.Error("the mark of the first start remains")
			}
		})
	})
}

func TestPresharedTokenThatChangedLaterIsIgnoredAndReported(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o, token := choose(t, optionsFor(t.TempDir()))
		during(t, o, func(*Control) {})
		var log strings.Builder
		o, other := choose(t, o)
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		during(t, o, func(c *Control) {
			if err := enrolWith(t, c, pinned(c, token), "n1"); err != nil {
				t.Error(err)
			}
			if err := enrolWith(t, c, pinned(c, other), "n2"); !errors.Is(err, identity.ErrTokenUnknown) {
				t.Errorf("the changed token: got %v", err)
			}
		})
		if !strings.Contains(log.String(), "the file has changed since the cluster's first start") {
			t.Errorf("the log does not explain it: %s", log.String())
		}
	})
}

func TestRevokedPresharedTokenIsNotRegisteredAgain(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o, token := choose(t, optionsFor(t.TempDir()))
		during(t, o, func(c *Control) {
			if _, _, err := c.Tokens.Revoke(t.Context(), token.ID); err != nil {
				t.Fatal(err)
			}
		})
		if err := os.Remove(filepath.Join(o.DataDir, JoinTokenFile)); err != nil {
			t.Fatal(err)
		}
		during(t, o, func(c *Control) {
			if err := enrolWith(t, c, pinned(c, token), "n1"); !errors.Is(err, identity.ErrTokenUnknown) {
				t.Errorf("got %v", err)
			}
			if err := enrolWith(t, c, joinToken(t, c), "n1"); err != nil {
				t.Errorf("the new token of the file: %v", err)
			}
		})
	})
}

func TestWrongPresharedTokenIsReportedBeforeAnythingExists(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		wrong := errors.New("the token is too short")
		o.PresharedToken = func(identity.TokenKind) (*preshared.Token, error) { return nil, wrong }
		c, err := New(o)
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(t.Context()); !errors.Is(err, wrong) {
			t.Errorf("got %v", err)
		}
		if _, err := os.Stat(filepath.Join(o.DataDir, identity.DirectoryName)); err == nil {
			t.Error("there is an identity")
		}
	})
}

// An operator who lost the store copies identity/ and the token files into an empty data directory.
func TestTokenFilesCopiedWithIdentityStayValid(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		before, after := optionsFor(t.TempDir()), optionsFor(t.TempDir())
		token := ""
		during(t, before, func(c *Control) { token = joinToken(t, c) })
		if err := os.CopyFS(filepath.Join(after.DataDir, identity.DirectoryName),
			os.DirFS(filepath.Join(before.DataDir, identity.DirectoryName))); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(after.DataDir, JoinTokenFile), []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		during(t, after, func(c *Control) {
			if joinToken(t, c) != token {
				t.Error("the token was replaced")
			}
			if err := enrolWith(t, c, token, "n1"); err != nil {
				t.Error(err)
			}
		})
	})
}
