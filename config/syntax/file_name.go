package syntax

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"sync"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
	"github.com/pyserve/pyserve/config/visible"
)

// FileName reads the path of a PEM file. An empty string means no file.
func (r *Reader) FileName(v Value) (string, bool) { return r.FilePath(v, "a PEM file") }

// FilePath reads a file path. what describes the expected file.
func (r *Reader) FilePath(v Value, what string) (string, bool) {
	r.observe(v, AsPath)
	name, ok := r.Text(v, "the path of "+what)
	if !ok {
		return "", false
	}
	if len(name) > 4096 || strings.ContainsFunc(name, func(c rune) bool { return c < ' ' || c == 0x7F }) {
		r.Errorf(v, "invalid file name: expected the path of %s, not its content", what)
		// Return a name anyway, so that the key is not also reported as missing. Strip NULs, because names that
		// contain NUL are reserved for the parser.
		return strings.ReplaceAll(name, "\x00", ""), r.suspected[spotOf(v)] != nil
	}
	return name, name != ""
}

// pathShape matches a path but not a password, token or key. Base64 contains slashes and a JWT contains dots,
// so a path must start with a directory or end with a common extension. Like other regexes with long
// counted repetitions, it is compiled on first use, which keeps the start of every command quick.
var pathShape = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(?:(?:\.\.?|~|/[A-Z]?[a-z]{3,})/[\pL\w./ -]{1,200}|` +
		`[\pL\w./-]{1,200}\.(?:pem|crt|cer|der|key|ya?ml|json|txt|html?|conf))$`)
})

// looksLikePath reports whether an unreadable file's name is safe to print. Users sometimes write the secret
// itself instead of its path.
func looksLikePath(name string) bool { return pathShape().MatchString(name) }

// QuoteFile quotes the name of a file that may not exist, unless the name may be a secret.
func QuoteFile(name string) string {
	if looksLikePath(name) {
		return visible.Quote(name)
	}
	return "the file"
}

// UnreadableMessage returns the message for an unreadable file.
func UnreadableMessage(name string, err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err // strip the name
	}
	if looksLikePath(name) {
		return fmt.Sprintf("%s cannot be read: %s", visible.Quote(name), err)
	}
	return fmt.Sprintf("the file cannot be read: %s; specify its path, not its content "+
		"(the value is not shown, because it may be a secret)", err)
}

// IsFileKey reports whether l is the value of a config key that expects a file path.
func IsFileKey(l Located) bool {
	s := l.Where().Step
	return s != nil && (s.Key == "file" || s.Key == "source" || strings.HasSuffix(s.Key, "_file") ||
		s.Parent != nil && s.Parent.Key == "error_pages")
}

// fileKeyValue matches a file key and its value in a possibly malformed line.
var fileKeyValue = regexp.MustCompile(`(?:\bfile|_file|\bsource)\b["']?[\s:=]+["'“‘]?([^,}"'”’\r\n]*)`)

// withoutSecrets returns a syntax error's message, or a generic message if the original might quote a PEM block
// or a secret.
func withoutSecrets(text []byte, p yamltext.Problem) string {
	var line []byte
	inPEM, number := false, 0
	for line = range bytes.Lines(text) {
		if number++; number == p.Line {
			break
		}
		if !bytes.HasPrefix(bytes.TrimSpace(line), []byte("#")) {
			inPEM = (inPEM || bytes.Contains(line, []byte("-----BEGIN "))) && !bytes.Contains(line, []byte("-----END "))
		}
	}
	if inPEM {
		return "inline PEM block is not valid YAML: save it to a file, and specify the file's path"
	}
	for _, m := range fileKeyValue.FindAllSubmatch(line, -1) {
		value := strings.TrimSpace(string(m[1]))
		isPlaceholder := strings.HasPrefix(value, "${") || strings.HasPrefix(value, "{{")
		if value != "" && strings.Contains(p.Message, value[:min(len(value), 8)]) && !looksLikePath(value) && !isPlaceholder {
			return "invalid YAML: expected a key, a colon, a space and a file path"
		}
	}
	return p.Message
}

// ListFileName reads the path of a file that becomes a file resource.
func (r *Reader) ListFileName(v Value) (string, bool) { return r.FilePath(v, "the file") }

// InCredential reports whether a value belongs to a header that usually carries a secret.
func InCredential(l Located) bool {
	s := l.Where().Step
	if s != nil && s.index != noIndex {
		s = s.Parent
	}
	return s != nil && model.CredentialName.MatchString(s.Key)
}

// mayBeSecret reports whether a value is a credential or may be a secret written instead of a path.
func mayBeSecret(l Located) bool { return InCredential(l) || IsFileKey(l) }

// QuoteUnlessSecret quotes a value for a message, unless it may be secret.
func QuoteUnlessSecret(l Located, text string) string {
	if mayBeSecret(l) && !(IsFileKey(l) && looksLikePath(text)) {
		return "the value"
	}
	return visible.Quote(text)
}
