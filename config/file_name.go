package config

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

	"github.com/pyserve/pyserve/config/yamltext"
)

// fileName reads the name of a PEM file. Empty text means no file.
func (r *reader) fileName(v value) (string, bool) { return r.pathOf(v, "a PEM file") }

// pathOf reads the name of a file. what is what it should be.
func (r *reader) pathOf(v value, what string) (string, bool) {
	name, ok := r.text(v, "the path of "+what)
	if !ok {
		return "", false
	}
	if len(name) > 4096 || strings.ContainsFunc(name, func(c rune) bool { return c < ' ' || c == 0x7F }) {
		r.errorf(v, "the value is not a file name: write the path of %s, not its content", what)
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

// quoteFile names a file that is not known to exist.
func quoteFile(name string) string {
	if looksLikePath(name) {
		return quote(name)
	}
	return "the file"
}

// unreadable returns the message for a file that could not be read.
func unreadable(name string, err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err // without the name
	}
	if looksLikePath(name) {
		return fmt.Sprintf("%s cannot be read: %s", quote(name), err)
	}
	return fmt.Sprintf("the file cannot be read: %s; write its path, not its content (the value is not shown, because it may be a secret)", err)
}

// isFileKey reports whether a value belongs to a key that takes the path of a file.
func isFileKey(l located) bool {
	s := l.where().step
	return s != nil && (s.key == "file" || s.key == "source" || strings.HasSuffix(s.key, "_file") ||
		s.parent != nil && s.parent.key == "error_pages")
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
