package main

import (
	"errors"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/config/source"
)

// sourceHelp describes FILE in the help of the commands that load a config.
const sourceHelp = `FILE is a config file, a directory of *.yaml and *.yml files, or - for standard input. Repeat -f to
merge several. Variables come from --var, then --var-file, then the environment, then their defaults.`

// sourceFlags selects a command's config, given as an argument or, as in kubectl, with -f.
type sourceFlags struct {
	files, vars, varFiles []string
	trust                 source.Trust
}

func (s *sourceFlags) register(cmd *cobra.Command) {
	cmd.Args = cobra.MaximumNArgs(1)
	cmd.Long += "\n\n" + sourceHelp
	f := cmd.Flags()
	f.StringArrayVarP(&s.files, "filename", "f", nil, "config `FILE` or directory, instead of the argument; can be repeated")
	f.StringArrayVar(&s.vars, "var", nil, "value of a declared variable, as `NAME=VALUE`; can be repeated")
	f.StringArrayVar(&s.varFiles, "var-file", nil, "dotenv or YAML `FILE` with variable values; can be repeated")
}

func (s *sourceFlags) read(cmd *cobra.Command, args []string) (*document, error) {
	paths := slices.DeleteFunc(slices.Clone(s.files), func(name string) bool { return name == "" })
	switch {
	case len(paths) > 0 && len(args) > 0:
		return nil, errors.New("pass the config as FILE or with -f FILE, not both")
	case len(args) > 0:
		paths = args
	case len(paths) == 0:
		return nil, errors.New("no config file given; use - for standard input")
	}
	return readDocument(slices.Compact(paths), source.Options{
		Stdin: cmd.InOrStdin(), Vars: s.vars, VarFiles: s.varFiles, Getenv: os.Getenv, Trust: s.trust,
	})
}
