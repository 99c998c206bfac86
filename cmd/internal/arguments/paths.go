package arguments

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Access describes how a command uses a path.
type Access int

const (
	// Input is a file that must exist when the command uses it.
	Input Access = iota + 1
	// Output is a file or directory that the command may create.
	Output
)

// Paths lists the arguments of a program that are paths. A key is a flag ("--context"), or a command whose
// positional arguments are paths ("pyservectl apply").
type Paths map[string]Access

// Guard keeps the commands under root from printing a secret that was passed instead of a path, as in
// --token-file "$(cat join-token)". It runs just before the command, so it also covers environment
// variables.
//
// A suspicious Input is replaced with a placeholder rather than rejected, because the command may not need
// the file: an enrolled node ignores --token-file.
func (p Paths) Guard(root *cobra.Command) {
	for _, sub := range root.Commands() {
		p.Guard(sub)
	}
	run := root.RunE
	if run == nil {
		return
	}
	root.RunE = func(cmd *cobra.Command, args []string) error {
		var g guard
		cmd.Flags().Visit(func(f *pflag.Flag) { g.flag(f, p["--"+f.Name]) })
		g.values(cmd.Name(), args, p[cmd.CommandPath()])
		if g.err != nil {
			return g.err
		}
		err := run(cmd, args)
		for _, name := range g.hidden {
			if err != nil && strings.Contains(err.Error(), placeholder(name)) {
				return notAPath(name)
			}
		}
		return err
	}
}

// CheckInput returns an error if the value of the named environment variable or flag may be a secret rather than
// the path of an input file.
func CheckInput(name, value string) error {
	if mayBeSecret(value) {
		return notAPath(name)
	}
	return nil
}

// guard checks the path arguments of one command invocation for values that may be secrets.
type guard struct {
	hidden []string // flags and commands whose value was replaced
	err    error
}

func (g *guard) flag(f *pflag.Flag, access Access) {
	if access == 0 {
		return
	}
	// Errors are ignored, because setting a string flag cannot fail.
	if list, ok := f.Value.(pflag.SliceValue); ok {
		values := list.GetSlice()
		g.values("--"+f.Name, values, access)
		_ = list.Replace(values)
		return
	}
	values := []string{f.Value.String()}
	g.values("--"+f.Name, values, access)
	_ = unwrap(f.Value).Set(values[0])
}

// values replaces each input path that may be a secret with a placeholder, and records an error for an output
// path that looks like file content.
func (g *guard) values(name string, values []string, access Access) {
	for i, value := range values {
		switch {
		case access == Input && mayBeSecret(value):
			values[i] = placeholder(name)
			g.hidden = append(g.hidden, name)
		case access == Output && isContent(value) && !exists(value):
			g.err = notAPath(name)
		}
	}
}

func placeholder(name string) string { return "<hidden value of " + name + ">" }

func notAPath(name string) error {
	return fmt.Errorf("%s expects a path, but the value is not an existing file (redacted, as it may be a secret); "+
		"pass the file name instead of its content", name)
}

const (
	// minSecret is the minimum length of a value that is suspected of being a secret. It is well below the
	// length of the shortest token, 43 characters.
	minSecret = 20
	// maxName is NAME_MAX on common file systems.
	maxName = 255
)

var (
	// content matches line breaks, PEM, a YAML or JSON mapping, a token issued by a control node, and a key
	// in base64.
	content   = regexp.MustCompile(`[\r\n]|-----BEGIN|^\s*\{.*:|^\s*ps[jc]1\.\S{20}|^[A-Za-z0-9+/]{40,}=+$`)
	pathText  = regexp.MustCompile(`^[\pL\pN_.~@+()/ -]+$`)
	extension = regexp.MustCompile(`\.[a-z][a-z0-9]{0,9}$`)
	// base64Text requires an upper-case letter, which random text has and most paths lack.
	base64Text = regexp.MustCompile(`^[a-z0-9+/]*[A-Z][A-Za-z0-9+/]*$`)
)

// isContent reports whether value is clearly file content rather than a path.
func isContent(value string) bool {
	for name := range strings.SplitSeq(value, "/") {
		if len(name) > maxName {
			return true
		}
	}
	return content.MatchString(value)
}

// mayBeSecret reports whether value may be a secret: it neither names an existing file nor looks like a mistyped
// path.
func mayBeSecret(value string) bool {
	first, _, hasSlash := strings.Cut(strings.TrimPrefix(value, "/"), "/")
	if strings.HasPrefix(value, "/") {
		first = "/" + first
	}
	switch {
	case exists(value):
		return false
	case isContent(value):
		return true
	case len(value) < minSecret, extension.MatchString(value) && pathText.MatchString(value):
		return false
	case hasSlash && first != "/" && exists(first):
		return false
	}
	return !strings.Contains(value, "/") || !pathText.MatchString(value) || base64Text.MatchString(value)
}

// exists reports whether path exists. It also searches $PATH, because a hook may be given as a command name.
func exists(path string) bool {
	if _, err := os.Lstat(path); err == nil {
		return true
	}
	_, err := exec.LookPath(path)
	return err == nil
}

// Hide redacts from err every argument that looks like file content. It covers arguments that are not
// paths, such as command names.
func Hide(err error, args []string) error {
	text := err.Error()
	for _, arg := range args {
		if len(arg) >= minSecret && content.MatchString(arg) {
			const hidden = "<hidden: looks like file content>"
			text = strings.NewReplacer(strconv.Quote(arg), hidden, arg, hidden).Replace(text)
		}
	}
	return errors.New(text)
}
