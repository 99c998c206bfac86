package main

import (
	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/config"
)

func newSchemaCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "schema",
		Short: "Print the JSON Schema for config files",
		Long: `Print the JSON Schema (draft 7) for config files, for completion and validation in an editor.

Editors with the YAML language server use it if the config starts with this line:
  # yaml-language-server: $schema=./config.schema.json`,
		Example: `  pyservectl schema > config.schema.json`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := cmd.OutOrStdout().Write(config.Schema())
			return err
		},
	}
}
