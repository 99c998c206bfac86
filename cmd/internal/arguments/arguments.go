// Package arguments validates the command lines of both programs: argument counts, repeated flags, and secrets
// passed instead of paths. Commands interpret the values.
package arguments

import (
	"fmt"

	"github.com/spf13/cobra"
)

// Check makes every command under root reject unknown subcommands and wrong argument counts with a usage
// error. Without it, cobra's "completion" and "help" commands succeed on an unknown name. Call it after
// adding all commands and setting the output.
func Check(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for _, cmd := range root.Commands() {
		switch cmd.Name() {
		case "completion":
			cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() } // cobra validates only runnable commands
		case "help":
			cmd.Args = isCommand
		}
	}
	explain(root)
	root.SetFlagErrorFunc(hideContent)
	countFlags(root)
}

// isCommand validates that the arguments of "help" name a command.
func isCommand(cmd *cobra.Command, path []string) error {
	found, rest, err := cmd.Root().Find(path)
	if err != nil {
		return err
	}
	if len(rest) > 0 && found.HasSubCommands() {
		return unknownSubcommand(found, rest[0])
	}
	return nil
}

// explain adds the usage line to the argument errors of cmd and its subcommands.
func explain(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		explain(sub)
	}
	cmd.SuggestionsMinimumDistance = 2 // cobra sets it only on the root
	check := cmd.Args
	if check == nil || cmd.Name() == "help" {
		return
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		switch {
		case check(cmd, args) == nil:
			return nil
		case len(args) == 0:
			return fmt.Errorf("missing argument; usage: %s", cmd.UseLine())
		case cmd.HasSubCommands() && check(cmd, args[:1]) != nil:
			return unknownSubcommand(cmd, args[0])
		case cmd.Flags().Lookup("config") != nil && check(cmd, nil) == nil:
			file := args[0]
			if mayBeSecret(file) {
				file = "FILE"
			}
			return fmt.Errorf("%s takes no arguments: use --config %s", cmd.CommandPath(), file)
		}
		return fmt.Errorf("wrong number of arguments (%d); usage: %s", len(args), cmd.UseLine())
	}
}

func unknownSubcommand(cmd *cobra.Command, name string) error {
	if name == "list" || name == "ls" {
		if get, rest, err := cmd.Root().Find([]string{"get", cmd.Name() + "s"}); err == nil && len(rest) == 0 {
			return fmt.Errorf("%s has no subcommand %q; use %s", cmd.Name(), name, get.CommandPath())
		}
	}
	if similar := cmd.SuggestionsFor(name); len(similar) > 0 {
		return fmt.Errorf("%s has no subcommand %q; did you mean %s?", cmd.Name(), name, similar[0])
	}
	return fmt.Errorf("%s has no subcommand %q; see %s --help", cmd.Name(), name, cmd.CommandPath())
}

// hideContent replaces a flag error that quotes a file's content: PEM and YAML can begin with dashes, like
// a flag.
func hideContent(cmd *cobra.Command, err error) error {
	if content.MatchString(err.Error()) {
		return fmt.Errorf("argument looks like file content (redacted); pass a file name instead; usage: %s",
			cmd.UseLine())
	}
	return err
}
