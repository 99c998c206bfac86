package config

import (
	"errors"
	"regexp"
	"strings"
	"sync"
	"unicode/utf8"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

// secretSettings is {file: NAME} or {env: NAME} as written.
type secretSettings struct{ file, env option[string] }

var secretSection = section[*fileReader, secretSettings]{
	Form: "a string, {file: NAME}, {env: NAME} or {literal: TEXT}",
	Keys: []key[*fileReader, secretSettings]{
		{Name: "file", Form: "file name",
			Doc: "the file containing the value; relative to the config file and uploaded with it",
			Read: func(r *fileReader, v value, s *secretSettings) {
				s.file.Take(v, r.AsFilePath("a text file"))
			}},
		{Name: "env", Since: 3, Form: "name", Doc: "the environment variable containing the value; read by pyservectl",
			Read: func(r *fileReader, v value, s *secretSettings) { s.env.Take(v, r.envSecretName) }},
	},
}

// isSecret reports whether v is a file reference rather than an inline value.
func isSecret(v value) bool { return v.Node.Kind == yaml.MappingNode && !v.Has("literal") }

// inlineText reads a string or {literal: TEXT}, for a value that has no variables and is not a secret.
func (r *fileReader) inlineText(v value, form string) (string, bool) {
	if v.Node.Kind == yaml.MappingNode {
		r.Uses(4, "{literal: TEXT} in a tracing header or health check")
		return r.Literal(v)
	}
	return r.Text(v, form)
}

// secretField reads a header value from a file and escapes it as a template.
func (r *fileReader) secretField(v value, name string) (string, bool) {
	text, ok := r.secretValue(v, name)
	if !ok || isFileMarker(text) {
		return text, ok
	}
	return r.keepSecret(model.EscapeTemplate(text)), true
}

// secretValue reads a header value from a file, without escaping it.
func (r *fileReader) secretValue(v value, name string) (string, bool) {
	text, file, ok := r.secret(v)
	text = strings.Trim(text, " \t\r\n")
	switch {
	case !ok:
		return "", false
	case strings.EqualFold(name, "Host"):
		r.Errorf(v, "the Host header cannot be a secret: set its value inline")
	case isFileMarker(text):
		return text, true
	case text == "":
		r.Errorf(v, "%s is empty: add the value", secretSource(file))
	case len(text) > maxHeaderValueBytes:
		r.Errorf(v, "%s is too long for a header value: %d bytes (limit %d)", secretSource(file), len(text), maxHeaderValueBytes)
	case strings.ContainsAny(text, "\r\n"):
		r.Errorf(v, "%s has multiple lines: a header value must be a single line", secretSource(file))
	case !visible.Is(text):
		r.Errorf(v, "%s contains a control or invisible character: the file must contain only the value",
			secretSource(file))
	default:
		r.warnQuoted(v, secretSource(file), text)
		return text, true
	}
	return "", false
}

// warnQuoted warns about a secret that was saved with its quotes, as by the echo of Windows.
func (r *fileReader) warnQuoted(at located, source, secret string) {
	for _, mark := range []string{`"`, "'"} {
		if len(secret) > 2 && strings.HasPrefix(secret, mark) && strings.HasSuffix(secret, mark) {
			r.Warnf(at, "the secret in %s is enclosed in quotes, which are sent with it: remove them", source)
		}
	}
}

// secretBody reads a response body from a file. The caller checks its length.
func (r *fileReader) secretBody(v value) (string, bool) {
	text, file, ok := r.secret(v)
	text = strings.TrimRight(text, "\r\n")
	switch {
	case !ok:
		return "", false
	case isFileMarker(text):
		return text, true
	case strings.ContainsFunc(text, func(c rune) bool { return syntax.IsControl(c) && c != '\n' && c != '\r' }):
		r.Errorf(v, "%s is not a text file: serve it from a backend", secretSource(file))
		return "", false
	}
	return r.keepSecret(text), true
}

// secret reads a secret from a file or an environment variable, and returns its UTF-8 text without a byte order
// mark.
func (r *fileReader) secret(v value) (text, file string, ok bool) {
	var s secretSettings
	r.RecordsShape(v, func() shape { return syntax.LiteralSection.Shape(r.Reader) }) // {literal: TEXT} is valid too
	if !secretSection.ReadValid(r, v, &s) {
		return "", "", false
	}
	read := r.textOf
	switch {
	case s.file.IsSet() && s.env.IsSet():
		r.Errorf(v, "has both file and env: remove one of them")
		return "", "", false
	case s.env.IsSet():
		s.file, read = s.env, r.envText
	case !s.file.IsSet():
		r.Errorf(v, "missing file name: expected {file: NAME}, or a string")
		return "", "", false
	}
	file = s.file.Value
	data, ok := read(s.file)
	switch {
	case !ok:
		return "", file, false
	case r.isNameOnly(s.file):
		return fileMarker + file, file, true
	case !utf8.Valid(data):
		r.Errorf(s.file.At, "%s is not UTF-8: save it as UTF-8", secretSource(file))
		return "", file, false
	}
	return strings.TrimLeft(string(data), "\uFEFF"), file, true
}

// textOf returns the content of a text file. If the file was not uploaded, the stored copy is used only if
// the active config also uses it as text. Otherwise anyone allowed to apply a config could serve a stored
// private key to clients.
func (r *fileReader) textOf(file option[string]) ([]byte, bool) {
	data, err := r.files.get(file.Value)
	if err == nil || data == nil && errors.Is(err, ErrStored) {
		return r.content(file)
	}
	stored, errStored := r.files.get(fileMarker + file.Value)
	switch {
	case stored != nil && errors.Is(errStored, ErrStored):
		r.Warnf(file.At, "%s was not found: the control node uses its stored copy", quote(file.Value))
		return stored, true
	case errors.Is(err, ErrStored):
		r.Errorf(file.At, "%s was not found, and the control node's stored copy is a key or certificate, not text",
			quote(file.Value))
		return nil, false
	}
	return r.content(file) // reports the error
}

func (r *fileReader) keepSecret(text string) string {
	if text != "" {
		if r.secrets == nil {
			r.secrets = make(model.Secrets)
		}
		r.secrets[text] = true
	}
	return text
}

// fileMarker prefixes a file name that is used as a placeholder for unavailable file content; see [ErrStored].
// No other config value contains a NUL. fileMarker also prefixes the keys of text files in [StoredFiles].
const fileMarker = "\x00file:"

func isFileMarker(text string) bool { return strings.HasPrefix(text, fileMarker) }

// mayHaveSecrets matches configs that may read values from files, even if the key is written with escapes. Keys
// such as cert_file do not match.
var mayHaveSecrets = regexp.MustCompile(`\b(?:file|env)\b|\\[xuU\r\n]`)

// SecretsOf returns the secret values in a set of resources, which must have been decoded from the given
// config's bundle. If this version cannot parse the config, every value that could be a secret counts as one.
func SecretsOf(document []byte, resources *model.Resources) model.Secrets {
	if resources == nil || !mayHaveSecrets.Match(Text(document)) {
		return nil
	}
	secrets, routes := make(model.Secrets), model.RoutesByKey(resources.Routes)
	parsed := parseNames(document, func(names *model.Resources) bool {
		return eachMarked(names, resources, routes, model.SecretContent, func(name, value model.Marked) {
			if isFileMarker(name.Value()) {
				secrets[value.Value()] = true
			}
		})
	})
	if !parsed {
		keep := func(value, _ model.Marked) { secrets[value.Value()] = true }
		model.EachMarked(resources.Listener, resources.Listener, model.SecretContent, keep)
		model.EachMarked(resources.ACME, resources.ACME, model.SecretContent, keep)
		for _, route := range resources.Routes {
			model.EachMarked(route, route, model.SecretContent, keep)
		}
		for _, pool := range resources.Pools {
			model.EachMarked(pool, pool, model.SecretContent, keep)
		}
	}
	delete(secrets, "")
	return secrets
}

// envPrefix precedes the variable name in the [Files] name of an {env: NAME} secret, which is uploaded and
// stored like a file. Paths cannot contain NUL, so no file name collides with it.
const envPrefix = "\x00env:"

// EnvSecret returns the environment variable that a [Files] name refers to, if any.
func EnvSecret(name string) (variable string, ok bool) { return strings.CutPrefix(name, envPrefix) }

var envName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]{0,127}$`)
})

// CheckEnvName returns an error if a config must not read the named environment variable. The error does not quote
// the name, which may be a secret that was written by mistake.
func CheckEnvName(name string) error {
	switch {
	case !envName().MatchString(name):
		return errors.New("invalid environment variable name: use only the name, such as API_TOKEN, without $")
	case strings.HasPrefix(strings.ToUpper(name), "PYSERVE_"): // Windows ignores case
		return errors.New("names that begin with PYSERVE_ are reserved, because they may hold the cluster's credentials")
	}
	return nil
}

// envSecretName reads the NAME of {env: NAME} and returns the corresponding [Files] name.
func (r *fileReader) envSecretName(v value) (string, bool) {
	name, ok := r.Text(v, "the name of an environment variable")
	if err := CheckEnvName(name); ok && err != nil {
		r.Errorf(v, "%v", err)
		return "", false
	}
	return envPrefix + name, ok
}

// envText returns the value of an {env: NAME} secret, or the control node's stored copy.
func (r *fileReader) envText(name option[string]) ([]byte, bool) {
	data, err := r.files.get(name.Value)
	if err != nil && !errors.Is(err, ErrStored) {
		if stored, errStored := r.files.get(fileMarker + name.Value); stored != nil && errors.Is(errStored, ErrStored) {
			data, err = stored, errStored
		}
	}
	switch {
	case errors.Is(err, ErrStored):
		r.Warnf(name.At, "%s is not set: the control node uses its stored value", secretSource(name.Value))
	case err != nil:
		r.Errorf(name.At, "%s is unset or empty", secretSource(name.Value))
		return nil, false
	}
	return data, true
}

// secretSource describes the file or environment variable of a secret, for a message.
func secretSource(name string) string {
	variable, ok := EnvSecret(name)
	switch {
	case !ok:
		return quote(name)
	case variable != strings.ToUpper(variable): // may be the secret itself
		return "the environment variable"
	}
	return "the environment variable " + variable
}
