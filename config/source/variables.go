package source

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

const maxVariables = 10_000

// variables holds the declarations of all files, and the sources of their values.
type variables struct {
	flags, files map[string]string // from --var and --var-file
	getenv       func(string) string
	trust        Trust
	// enabled is set once a file has a variables key. Without one, ${NAME} is ordinary text.
	enabled  bool
	declared map[string]*declaration
}

type declaration struct {
	line       int
	initial    string
	hasDefault bool
	reported   bool // an error about its value was already reported
}

func newVariables(getenv func(string) string, trust Trust) variables {
	return variables{
		flags: map[string]string{}, files: map[string]string{}, getenv: getenv, trust: trust,
		declared: map[string]*declaration{},
	}
}

var variableName = regexp.MustCompile(`^[A-Z][A-Z0-9_]*$`)

func checkName(name string) error {
	if !variableName.MatchString(name) {
		return fmt.Errorf("invalid variable name %s: must match [A-Z][A-Z0-9_]*", visible.Quote(name))
	}
	return config.CheckEnvName(name)
}

// assign reads the values of --var and --var-file.
func (v *variables) assign(o Options, d disk) error {
	for _, assignment := range o.Vars {
		name, value, ok := strings.Cut(assignment, "=")
		if !ok {
			return errors.New("invalid --var: must be NAME=VALUE")
		}
		if err := checkName(name); err != nil {
			return fmt.Errorf("--var: %w", err)
		}
		v.flags[name] = value
	}
	for _, path := range o.VarFiles {
		data, err := d.read(path, maxVarFileBytes+1)
		if err != nil {
			return fmt.Errorf("--var-file: %w", err)
		}
		values, err := parseVarFile(path, data)
		if err != nil {
			return err
		}
		maps.Copy(v.files, values)
	}
	return nil
}

// declare reads the variables key of one file. Several files may declare a variable, if they agree on its default.
func (l *loader) declare(mapping *yaml.Node) {
	l.variables.enabled = true
	if mapping.Kind != yaml.MappingNode && !syntax.IsNull(mapping) {
		l.errorf(mapping.Line, "variables", "must be a mapping of names to defaults, such as {DOMAIN: example.com}")
		return
	}
	for name, node := range syntax.Pairs(mapping) {
		if err := checkName(name.Value); err != nil {
			l.errorf(name.Line, "variables", "%v", err)
			continue
		}
		node, path := syntax.Resolve(node), "variables."+name.Value
		d := &declaration{line: name.Line, initial: node.Value, hasDefault: !syntax.IsNull(node)}
		switch first := l.variables.declared[name.Value]; {
		case len(l.variables.declared) == maxVariables:
			l.exceeded(name.Line, "too many variables (limit %d)", maxVariables)
			return
		case node.Kind != yaml.ScalarNode:
			l.errorf(name.Line, path, "the default must be a string, number or boolean")
		case slices.ContainsFunc(reference.FindAllString(node.Value, -1), isUnescaped):
			l.errorf(name.Line, path, "a default cannot refer to another variable")
		case first == nil || d.hasDefault && !first.hasDefault:
			d.initial = reference.ReplaceAllStringFunc(d.initial, func(escaped string) string { return escaped[1:] })
			l.variables.declared[name.Value] = d
		case d.hasDefault && d.initial != first.initial:
			l.errorf(name.Line, path, "has a different default at %s: keep only one", l.files.position(first.line))
		}
	}
}

// warnUndeclared warns about each --var flag that sets an undeclared variable. It does not check variable files,
// which may be shared with other programs.
func (l *loader) warnUndeclared() {
	for _, name := range slices.Sorted(maps.Keys(l.variables.flags)) {
		if l.variables.declared[name] == nil && l.errors == 0 {
			l.report(Problem{l.config.Name, config.Problem{
				Line: 1, Warning: true, Message: "--var " + name + " has no effect: " + l.variables.undeclared(name),
			}})
		}
	}
}

// undeclared returns the hint to include in the error for an undeclared variable name.
func (v *variables) undeclared(name string) string {
	if guess := visible.Nearest(name, slices.Sorted(maps.Keys(v.declared))); guess != "" {
		return "did you mean " + guess + "?"
	}
	return "declare it under variables"
}

var (
	credentialName = regexp.MustCompile(
		`TOKEN|SECRET|PASSW|CREDENTIAL|(?:API|ACCESS|PRIVATE)_?KEY|AUTH_CONFIG|_PWD$|(?:^|_)(?:KEY|PASS|PAT|AUTH|JWT)$`)
	credentialValue = regexp.MustCompile(`://[^/\s@]*:[^/\s]*@|PRIVATE KEY-----`)
)

// value returns the value of a declared variable.
func (v *variables) value(name string) (string, error) {
	value, ok := v.flags[name]
	if !ok {
		value, ok = v.files[name]
	}
	if !ok {
		value = v.getenv(name)
		ok = value != "" // CI systems set missing variables to ""
		if ok && v.trust == Published && (credentialName.MatchString(name) || credentialValue.MatchString(value)) {
			return "", fmt.Errorf("the environment variable looks like a credential, and plans show variable values: "+
				"use {env: %s} for a secret, or pass a public value with --var", name)
		}
	}
	switch d := v.declared[name]; {
	case !ok && d.hasDefault:
		return d.initial, nil
	case !ok && v.trust == Untrusted:
		return "", fmt.Errorf("required variable is not set: use --var %s=VALUE or --var-file "+
			"(--untrusted ignores the environment)", name)
	case !ok:
		return "", fmt.Errorf("required variable is not set: use --var %s=VALUE, --var-file or the environment", name)
	case value == "" && !d.hasDefault:
		return "", errors.New("required variable is empty")
	case !utf8.ValidString(value):
		return "", errors.New("value is not valid UTF-8")
	}
	return value, nil
}

// resolve returns the value of a declared variable, and reports at most one error for it.
func (l *loader) resolve(name string) (string, bool) {
	value, err := l.variables.value(name)
	if d := l.variables.declared[name]; err != nil && !d.reported {
		d.reported = true
		l.errorf(d.line, "variables."+name, "%v", err)
	}
	return value, err == nil
}

// resolveAll reports every variable without a value, even if it is unused.
func (l *loader) resolveAll() {
	declared := l.variables.declared
	byLine := func(a, b string) int { return declared[a].line - declared[b].line }
	for _, name := range slices.SortedStableFunc(slices.Values(slices.Sorted(maps.Keys(declared))), byLine) {
		l.resolve(name)
	}
}

// reference matches ${NAME}, the escaped $${NAME}, and the shell's ${NAME:-default}, which is rejected.
var reference = regexp.MustCompile(`\$?\$\{[A-Z][A-Z0-9_]*(?::?[-?=+][^{}]*)?\}`)

func isUnescaped(reference string) bool { return !strings.HasPrefix(reference, "$$") }

// substitute returns the text of a scalar with its variables expanded. Expansion is not recursive.
func (l *loader) substitute(v syntax.Value) (text string, ok bool) {
	node := v.Node
	if !l.variables.enabled || !strings.Contains(node.Value, "${") {
		return node.Value, true
	}
	ok, size := true, 0
	text = reference.ReplaceAllStringFunc(node.Value, func(found string) string {
		if !isUnescaped(found) {
			return found[1:]
		}
		name := found[len("${") : len(found)-1]
		switch {
		case l.full || l.errors > syntax.MaxProblems:
		case !variableName.MatchString(name):
			l.errorf(node.Line, v.Step.String(), "shell syntax such as ${NAME:-default} is not supported: "+
				"use ${NAME}, and declare its default under variables")
		case l.variables.declared[name] == nil:
			l.errorf(node.Line, v.Step.String(), "undeclared variable %s (use $%s for literal text): %s", found, found,
				l.variables.undeclared(name))
		default:
			value, known := l.resolve(name)
			if size += len(value); size > MaxBytes {
				l.exceeded(node.Line, tooLarge, MaxBytes>>20)
			} else if known {
				return value
			}
		}
		ok = false
		return ""
	})
	return text, ok
}
