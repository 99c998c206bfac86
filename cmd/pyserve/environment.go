package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/cmd/internal/arguments"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/variables"
)

// variable returns the environment variable that sets a flag.
func variable(f *pflag.Flag) string {
	return variables.Prefix + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
}

// setFromEnvironment sets the flags that are not on the command line from environment variables.
func setFromEnvironment(flags *pflag.FlagSet, lookup func(string) (string, bool)) error {
	var problems []error
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed || f.Name == "help" || f.Name == "version" {
			return
		}
		name := variable(f)
		value, ok := lookup(name)
		if !ok || variables.IsServiceLink(name, value) {
			return
		}
		value = unquote(value)
		if err := flags.Set(f.Name, value); err != nil {
			if f.Value.Type() == "bool" {
				err = fmt.Errorf("must be true or false, not %q", value)
			}
			problems = append(problems, fmt.Errorf("%s: %w", name, err))
		}
	})
	return errors.Join(problems...)
}

// unquote strips the quotes and carriage return that "docker run --env-file" leaves in a value.
func unquote(value string) string {
	value = strings.TrimSpace(value)
	for _, quote := range []string{`"`, `'`} {
		if inner, ok := strings.CutPrefix(value, quote); ok {
			if inner, ok = strings.CutSuffix(inner, quote); ok && !strings.Contains(inner, quote) {
				return inner
			}
		}
	}
	return value
}

// loggerFor returns the logger for cmd, and warns about repeated flags and misspelled environment variables.
func loggerFor(cmd *cobra.Command, l *logging.Options) (*slog.Logger, error) {
	logger, err := l.Logger(cmd.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	for _, name := range arguments.Repeated(cmd) {
		logger.Warn("flag given more than once; using the last value", "flag", name)
	}
	for _, v := range misspelledVariables(cmd.Root(), os.Environ()) {
		logger.Warn("ignoring unknown environment variable", "variable", v.Name, "similar", v.Similar)
	}
	return logger, nil
}

// misspelledVariables returns the environment variables that resemble a pyserve setting.
func misspelledVariables(root *cobra.Command, environment []string) []variables.Misspelled {
	settings := []string{"JOIN_TOKEN", "CONTEXT", "CONTEXT_DATA", "HANDOVER"} // variables without a pyserve flag
	for _, cmd := range root.Commands() {
		for _, flags := range []*pflag.FlagSet{cmd.LocalFlags(), cmd.InheritedFlags()} {
			flags.VisitAll(func(f *pflag.Flag) { settings = append(settings, strings.TrimPrefix(variable(f), variables.Prefix)) })
		}
	}
	return variables.FindMisspelled(environment, settings)
}
