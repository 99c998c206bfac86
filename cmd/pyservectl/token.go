package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/control/access/identity"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newTokenCommand(s *settings) *cobra.Command {
	return group("token", "Create, list and revoke join tokens",
		`  pyservectl token create --ttl 1h --uses 3 --node-pattern 'edge-*' > join-token
  pyservectl token list
  pyservectl token revoke 3f2a9c01b7de`,
		newTokenCreateCommand(s), newTokenListCommand(s), newTokenRevokeCommand(s))
}

// tokenOutput is the JSON form of a token. Token, the secret, is set only in the output of "token create".
type tokenOutput struct {
	Token   string `json:"token,omitempty"`
	ID      string `json:"id"`
	Kind    string `json:"kind"`
	Created string `json:"created"`
	Expires string `json:"expires"`
	Uses    uint64 `json:"uses"`
	MaxUses uint64 `json:"max_uses"`
	Pattern string `json:"pattern"`
	Author  string `json:"author"`
	Valid   bool   `json:"valid"`
	Replace bool   `json:"replace"`

	expires time.Time
}

var tokenKindNames = map[operatorv1.TokenKind]string{
	operatorv1.TokenKind_TOKEN_KIND_JOIN: "join", operatorv1.TokenKind_TOKEN_KIND_CONTROL: "control",
}

func tokenOf(m *operatorv1.TokenSummary) tokenOutput {
	t := tokenOutput{
		ID: m.GetId(), Kind: tokenKindNames[m.GetKind()], Created: m.GetCreated().AsTime().Format(time.RFC3339),
		Uses: m.GetUses(), MaxUses: m.GetMaxUses(), Pattern: m.GetNodePattern(), Author: m.GetAuthor(), Valid: m.GetValid(),
		Replace: m.GetReplace(),
	}
	if m.GetExpires() != nil {
		t.expires = m.GetExpires().AsTime()
		t.Expires = t.expires.Format(time.RFC3339)
	}
	return t
}

// describe summarizes what the token admits, and for how long.
func (t tokenOutput) describe() string {
	text := "admits nodes"
	if t.Kind == "control" {
		text = "admits control nodes"
	}
	if t.Pattern != "" {
		text += " named " + t.Pattern
	}
	if t.Replace {
		text += ", can replace a disconnected node"
	}
	switch {
	case t.MaxUses == 1:
		text += ", once"
	case t.MaxUses > 1:
		text += fmt.Sprintf(", up to %d times", t.MaxUses)
	}
	if t.expires.IsZero() {
		return text + ", never expires"
	}
	return text + ", expires " + t.Expires
}

func newTokenCreateCommand(s *settings) *cobra.Command {
	var ttl time.Duration
	var uses uint64
	var pattern string
	var forControl, replace bool
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a join token",
		Long: `Create a join token and print it to standard output. A node or control node uses it to join the
cluster. The token is shown only once; the cluster stores only its hash.

A node's name stays reserved while it is disconnected. A token created with --replace lets a new
machine take over the name, which locks out the old machine. "pyservectl node revoke NAME" frees a
name for any token.`,
		Example: `  pyservectl token create > join-token
  pyservectl token create --ttl 1h --uses 1 --node-pattern edge-7
  pyservectl token create --replace --uses 1 --node-pattern edge-7
  pyservectl token create --for-control --uses 1 > control-token`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			request := &operatorv1.CreateTokenRequest{
				Kind: operatorv1.TokenKind_TOKEN_KIND_JOIN, Ttl: durationpb.New(ttl), Uses: uses, NodePattern: pattern, Replace: replace,
			}
			if forControl {
				request.Kind = operatorv1.TokenKind_TOKEN_KIND_CONTROL
			}
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error { return s.createToken(ctx, cmd, c, request) })
		},
	}
	f := cmd.Flags()
	f.DurationVar(&ttl, "ttl", 24*time.Hour, "lifetime; 0 never expires")
	f.Uint64Var(&uses, "uses", 0, "maximum number of uses; 0 is unlimited")
	f.StringVar(&pattern, "node-pattern", "", "allowed node names, with the wildcards * and ? (default any)")
	// --control is taken by the global flag for control node addresses.
	f.BoolVar(&forControl, "for-control", false, "create a token for control nodes instead of nodes")
	f.BoolVar(&replace, "replace", false, "allow taking over the name of a disconnected node")
	return cmd
}

func (s *settings) createToken(ctx context.Context, cmd *cobra.Command, c operatorv1.AccessClient, request *operatorv1.CreateTokenRequest) error {
	m, err := c.CreateToken(ctx, request)
	if err != nil {
		return rpcError(err)
	}
	if request.GetReplace() && !m.GetSummary().GetReplace() {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning: this control node runs an older version, in which every token can replace nodes; after an upgrade, this token cannot")
	}
	if err := s.printNewToken(cmd, m); err != nil {
		return lostSecret("token", m.GetSummary().GetId(), err)
	}
	return nil
}

func (s *settings) printNewToken(cmd *cobra.Command, m *operatorv1.CreateTokenResponse) error {
	out := cmd.OutOrStdout()
	if err := restrictToOwner(out); err != nil {
		return err
	}
	t := tokenOf(m.GetSummary())
	if s.output.structured() {
		t.Token = m.GetToken()
		return s.output.print(out, t)
	}
	if _, err := fmt.Fprintln(out, m.GetToken()); err != nil {
		return err
	}
	_, err := fmt.Fprintf(cmd.ErrOrStderr(), "token %s %s\n", t.ID, printable(t.describe()))
	return err
}

func newTokenListCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List join tokens", Example: "  pyservectl token list", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
				m, err := c.ListTokens(ctx, &operatorv1.ListTokensRequest{})
				if err != nil {
					return rpcError(err)
				}
				tokens := []tokenOutput{}
				for _, t := range m.GetTokens() {
					tokens = append(tokens, tokenOf(t))
				}
				return printTokens(s.output, cmd.OutOrStdout(), tokens)
			})
		},
	}
}

func printTokens(f format, out io.Writer, tokens []tokenOutput) error {
	return f.show(out, view{
		value: map[string]any{"tokens": tokens},
		names: namesOf(tokens, func(t tokenOutput) string { return t.ID }),
		text:  func(out io.Writer) error { return tokenTable(f, out, tokens) },
	})
}

func tokenTable(f format, out io.Writer, tokens []tokenOutput) error {
	head := []string{"ID", "KIND", "CREATED", "EXPIRES", "USES", "PATTERN"}
	if f.wide() {
		head = []string{"ID", "KIND", "CREATED", "EXPIRES", "USES", "AUTHOR", "PATTERN"}
	}
	var rows [][]string
	for _, t := range tokens {
		expires, uses, pattern := t.Expires, strconv.FormatUint(t.Uses, 10), t.Pattern
		switch {
		case expires == "":
			expires = "never"
		case time.Now().After(t.expires):
			expires = "expired"
		}
		if t.MaxUses > 0 {
			uses += "/" + strconv.FormatUint(t.MaxUses, 10)
		}
		if pattern == "" {
			pattern = "*"
		}
		row := []string{t.ID, t.Kind, t.Created, expires, uses, pattern}
		if f.wide() {
			row = []string{t.ID, t.Kind, t.Created, expires, uses, t.Author, pattern}
		}
		rows = append(rows, row)
	}
	return table(out, head, rows)
}

func newTokenRevokeCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "revoke ID",
		Short: "Revoke a join token",
		Long: `Revoke a join token, so that it can no longer be used to join. Existing members are not affected;
use "pyservectl node revoke" to remove a node.

If the token came from a control node's join-token or control-token file, the file is regenerated on
that node's next start.`,
		Example: "  pyservectl token revoke 3f2a9c01b7de",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id := cmp.Or(identity.TokenID(args[0]), args[0]) // given a full token, never send or print its secret
			if len(id) > identity.MaxTokenID {
				return errors.New("there is no such token: pass its ID, as shown by pyservectl token list")
			}
			return s.revoke(cmd, func(ctx context.Context, c operatorv1.AccessClient, repeated bool) error {
				m, err := c.RevokeToken(ctx, &operatorv1.RevokeTokenRequest{Id: id})
				if repeated && status.Code(err) == codes.NotFound {
					return s.printDone(cmd, "token", id, "no longer exists")
				}
				if err != nil {
					return rpcError(err)
				}
				if file := m.GetFile(); file != "" {
					fmt.Fprintf(cmd.ErrOrStderr(), "this token came from the control node's file %s, which is regenerated on its next start\n", printable(file))
				}
				return s.printDone(cmd, "token", m.GetSummary().GetId(), "revoked")
			})
		},
	}
}
