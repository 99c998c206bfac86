package report

import (
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Token is the JSON form of a token. Token, the secret, is set only in the output of "token create".
type Token struct {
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

func TokenOf(m *operatorv1.TokenSummary) Token {
	t := Token{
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

// Describe summarizes what the token admits, and for how long.
func (t Token) Describe() string {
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

func PrintTokens(f output.Format, out io.Writer, tokens []Token) error {
	return f.Show(out, output.View{
		Value: map[string]any{"tokens": tokens},
		Names: output.NamesOf(tokens, func(t Token) string { return t.ID }),
		Table: func(out io.Writer) error { return tokenTable(f, out, tokens) },
	})
}

func tokenTable(f output.Format, out io.Writer, tokens []Token) error {
	head := []string{"ID", "KIND", "CREATED", "EXPIRES", "USES", "PATTERN"}
	if f.Wide() {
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
		if f.Wide() {
			row = []string{t.ID, t.Kind, t.Created, expires, uses, t.Author, pattern}
		}
		rows = append(rows, row)
	}
	return output.Table(out, head, rows)
}
