package main

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// commandGroups arranges the top-level commands in the help.
var commandGroups = []struct{ title, commands string }{
	{"Daily work:", "status get plan apply rollback history deploy why top dashboard"},
	{"Work with configs:", "validate test diff explain convert schema"},
	{"Manage traffic:", "rollout service backend maintenance purge certificate"},
	{"Manage the cluster:", "node control cluster events backup restore"},
	{"Manage access:", "whoami context team token keys audit"},
	{"Other commands:", "version man completion help"},
}

// groupCommands assigns each command of root to its group.
func groupCommands(root *cobra.Command) {
	for _, g := range commandGroups {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title})
		names := strings.Fields(g.commands)
		for _, cmd := range root.Commands() {
			if slices.Contains(names, cmd.Name()) {
				cmd.GroupID = g.title
			}
		}
		if slices.Contains(names, "help") { // cobra adds help and completion later
			root.SetHelpCommandGroupID(g.title)
			root.SetCompletionCommandGroupID(g.title)
		}
	}
}

// aliases maps the spellings of earlier releases to the current ones.
var aliases = map[string]string{
	"drain": "node drain", "undrain": "node undrain",
	"token list": "get tokens", "context list": "get contexts",
	"ca rotate": "keys rotate ca", "ca status": "keys status ca",
	"gossip rotate": "keys rotate gossip", "gossip status": "keys status gossip",
	"release rotate": "keys rotate signing", "release status": "keys status signing",
	"seal rotate": "keys rotate storage", "seal status": "keys status storage",
	"session rotate": "keys rotate session",
}

// addAliases adds the aliases to root as hidden commands. A cobra command has only one parent, so each alias is
// a second instance of its command.
func addAliases(root *cobra.Command, s *settings) {
	instances := &cobra.Command{}
	instances.AddCommand(newNodeCommand(s), newGetCommand(s), newKeysCommand(s))
	for alias, current := range aliases {
		cmd, _, _ := instances.Find(strings.Fields(current))
		cmd.Parent().RemoveCommand(cmd)
		words := strings.Fields(alias)
		cmd.Use, cmd.Aliases = words[len(words)-1]+strings.TrimPrefix(cmd.Use, cmd.Name()), nil
		parent, _, err := root.Find(words[:len(words)-1])
		if err != nil {
			parent = group(words[0], `Alias for "keys rotate" and "keys status"`, "  pyservectl keys --help")
			parent.Hidden = true
			root.AddCommand(parent)
		}
		cmd.Hidden = !parent.Hidden // the help of a hidden group still lists its subcommands
		parent.AddCommand(cmd)
	}
}

// commandName returns the current spelling of cmd, without the program's name.
func commandName(cmd *cobra.Command) string {
	name := strings.TrimPrefix(cmd.CommandPath(), "pyservectl ")
	return cmp.Or(aliases[name], name)
}
