package main

import (
	"errors"
	"slices"

	"github.com/spf13/cobra"
)

// fileArgument is a command's config file, given as an argument or, as in kubectl, with -f.
type fileArgument struct{ flags []string }

func (f *fileArgument) register(cmd *cobra.Command) {
	cmd.Args = cobra.MaximumNArgs(1)
	cmd.Flags().StringArrayVarP(&f.flags, "filename", "f", nil, "config `FILE`, as an alternative to the argument")
}

// path returns the file's path, "-" for standard input.
func (f *fileArgument) path(args []string) (string, error) {
	files := slices.Compact(slices.DeleteFunc(slices.Clone(f.flags), func(name string) bool { return name == "" }))
	switch {
	case len(files) > 1:
		return "", errors.New("-f is given more than once, but the config must be a single file: merge the files")
	case len(files) > 0 && len(args) > 0:
		return "", errors.New("pass the config as FILE or with -f FILE, not both")
	case len(files) > 0:
		return files[0], nil
	case len(args) > 0:
		return args[0], nil
	}
	return "", errors.New("no config file given; use - for standard input")
}
