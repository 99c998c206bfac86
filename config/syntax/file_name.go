package syntax

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
	"github.com/pyserve/pyserve/config/visible"
)

// FileName reads the name of a PEM file. Empty text means no file.
func (r *Reader) FileName(v Value) (string, bool) { return r.FilePath(v, "a PEM file") }

// FilePath reads the name of a file. what is what it should be.
func (r *Reader) FilePath(v Value, what string) (string, bool) {
	name, ok := r.Text(v, "the path of "+what)
	if !ok {
		return "", false
	}
	if len(name) > 4096 || strings.ContainsFunc(name, func(c rune) bool { return c < ' ' || c == 0x7F }) {
		r.Errorf(v, "the value is not a file name: write the path of %s, not its content", what)
		return name, r.suspected[spotOf(v)] != nil // so that the key is not reported as missing as well
	}
	return name, name != ""
}

// pathShape matches text that is a path rather than a password, token or key. Base64 has slashes and a JWT has dots, so
// neither is enough: the text must begin like a directory or end with a usual extension.
var pathShape = regexp.MustCompile(`^(?:(?:\.\.?|~|/[A-Z]?[a-z]{3,})/[\pL\w./ -]{1,200}|[\pL\w./-]{1,200}\.(?:pem|crt|cer|der|key|ya?ml|json|txt|html?|conf))$`)

// looksLikePath reports whether a message may show the name of a file that could not be read. Any other name may be a
// secret that was written in place of its file's path.
func looksLikePath(name string) bool { return pathShape.MatchString(name) }

// QuoteFile names a file that is not known to exist.
func QuoteFile(name string) string {
	if looksLikePath(name) {
		return visible.Quote(name)
	}
	return "the file"
}

// Unreadable returns the message for a file that could not be read.
func Unreadable(name string, err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err // without the name
	}
	if looksLikePath(name) {
		return fmt.Sprintf("%s cannot be read: %s", visible.Quote(name), err)
	}
	return fmt.Sprintf("the file cannot be read: %s; write its path, not its content (the value is not shown, because it may be a secret)", err)
}

// IsFileKey reports whether a value belongs to a key that takes the path of a file.
func IsFileKey(l Located) bool {
	s := l.Where().Step
	return s != nil && (s.Key == "file" || s.Key == "source" || strings.HasSuffix(s.Key, "_file") ||
		s.Parent != nil && s.Parent.Key == "error_pages")
}

// fileKeyValue matches a key that takes the path of a file, and its value, in a line that may have a syntax error.
var fileKeyValue = regexp.MustCompile(`(?:\bfile|_file|\bsource)\b["']?[\s:=]+["'“‘]?([^,}"'”’\r\n]*)`)

// withoutSecrets returns the message of a syntax error, unless that may quote a line of a PEM block or a secret in place
// of a path.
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
		return "this line of a PEM block is not valid YAML: save the block in a file, and write the path of that file"
	}
	for _, m := range fileKeyValue.FindAllSubmatch(line, -1) {
		value := strings.TrimSpace(string(m[1]))
		isPlaceholder := strings.HasPrefix(value, "${") || strings.HasPrefix(value, "{{")
		if value != "" && strings.Contains(p.Message, value[:min(len(value), 8)]) && !looksLikePath(value) && !isPlaceholder {
			return "this line is not valid YAML: write the key, a colon, a space and the path of a file"
		}
	}
	return p.Message
}

// ListFileName reads the name of a file that becomes a resource of kind file.
func (r *Reader) ListFileName(v Value) (string, bool) { return r.FilePath(v, "the file") }

// InCredential reports whether a value belongs to a header field whose values are usually secret.
func InCredential(l Located) bool {
	s := l.Where().Step
	if s != nil && s.index != noIndex {
		s = s.Parent
	}
	return s != nil && model.CredentialName.MatchString(s.Key)
}

// mayBeSecret reports whether a value is a credential, or may be one in place of the path of its file.
func mayBeSecret(l Located) bool { return InCredential(l) || IsFileKey(l) }

// QuoteUnlessSecret quotes a value for a message, unless it may be secret.
func QuoteUnlessSecret(l Located, text string) string {
	if mayBeSecret(l) && !(IsFileKey(l) && looksLikePath(text)) {
		return "the value"
	}
	return visible.Quote(text)
}
