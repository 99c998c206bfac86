package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/ctl/upload"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/source"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// document is a config file and the files it references. The check method loads the referenced files.
type document struct {
	source *source.Config
	name   string // name used in messages
	data   []byte
	read   config.Files
	files  map[string][]byte
	// readErrors holds the error for each unreadable file.
	readErrors map[string]error
	// cluster is the name of the config's target cluster, or "". It is set by check.
	cluster string

	usesStdin, untrusted bool
}

// readDocument loads a config from files, directories and standard input.
func readDocument(paths []string, o source.Options) (*document, error) {
	c, err := source.Load(paths, o)
	if err != nil {
		return nil, err
	}
	return &document{
		source: c, name: c.Name, data: c.Data, read: c.ReadFile, files: map[string][]byte{}, readErrors: map[string]error{},
		usesStdin: slices.Contains(paths, source.Stdin), untrusted: o.Trust == source.Untrusted,
	}, nil
}

// file returns a referenced file, reading it at most once.
func (d *document) file(name string) ([]byte, error) {
	if err := d.readErrors[name]; err != nil {
		return nil, err
	}
	data, ok := d.files[name]
	if !ok {
		var err error
		if data, err = d.read(name); err != nil {
			d.readErrors[name] = err
			return nil, err
		}
		d.files[name] = data
	}
	return data, nil
}

// check parses the config offline and reads the files it references.
func (d *document) check(tolerate ...config.Tolerance) (*model.Resources, []report.Problem) {
	resources, problems := d.source.Parse(d.file, tolerate...)
	if resources != nil {
		d.cluster = resources.Guards.Cluster
	}
	return resources, report.LocalProblems(problems...)
}

func (d *document) parts() []*operatorv1.FilePart { return upload.Parts(d.data, d.files) }

func newValidateCommand(s *settings) *cobra.Command {
	file, allowEmpty := sourceFlags{}, false
	cmd := &cobra.Command{
		Use:   "validate FILE",
		Short: "Validate a config offline",
		Long: `Validate a config without contacting the cluster. All problems are reported at once, as FILE:LINE:
path: message.

Exit code 1 means that there are errors. Warnings do not affect the exit code.`,
		Example: `  pyservectl validate config.yaml`,
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := file.read(cmd, args)
			if err != nil {
				return err
			}
			resources, problems := d.check(tolerance(allowEmpty)...)
			out := cmd.OutOrStdout()
			if s.output.Structured() {
				err = s.output.Print(out, map[string]any{"valid": resources != nil, "problems": problems})
			} else {
				report.PrintProblems(out, d.name, problems)
				if resources != nil {
					fmt.Fprintf(out, "%s is valid: %s\n", d.name, summary(resources))
				}
			}
			if err == nil && resources == nil {
				return report.ErrNegative
			}
			return err
		},
	}
	file.register(cmd)
	registerAllowEmpty(cmd, &allowEmpty)
	return cmd
}

func registerAllowEmpty(cmd *cobra.Command, allow *bool) {
	cmd.Flags().BoolVar(allow, "allow-empty", false, "accept a config without routes")
}

func tolerance(allowEmpty bool) []config.Tolerance {
	if allowEmpty {
		return []config.Tolerance{config.AllowEmpty}
	}
	return nil
}

func summary(r *model.Resources) string {
	backends := 0
	for _, pool := range r.Pools {
		backends += len(pool.GetBackends())
	}
	return fmt.Sprintf("%s, %s", output.Count(len(r.Routes), "route"), output.Count(backends, "backend"))
}

// loadChecked reads and validates a config before anything is sent.
func (s *settings) loadChecked(
	cmd *cobra.Command, from *sourceFlags, args []string, tolerate ...config.Tolerance,
) (*document, error) {
	d, err := from.read(cmd, args)
	if err != nil {
		return nil, err
	}
	if problems := s.checkWithCluster(cmd, d, tolerate...); problems != nil {
		report.PrintProblems(cmd.ErrOrStderr(), d.name, problems)
		return nil, report.ErrNegative
	}
	return d, nil
}

// checkWithCluster returns the config's problems, or nil if it is valid. A referenced file need not exist
// locally if the cluster already stores it. If the config names a team, all further calls act for that team.
func (s *settings) checkWithCluster(cmd *cobra.Command, d *document, tolerate ...config.Tolerance) []report.Problem {
	if team, line := config.TeamOf(d.data); team != "" {
		if flag := s.dialer.Team; flag != "" && flag != team {
			message := fmt.Sprintf("the config belongs to team %s, but --team is %q: remove the flag", team, flag)
			return report.LocalProblems(d.source.Locate(config.Problem{Line: line, Path: "team", Message: message}))
		}
		s.dialer.Team = team
	}
	resources, problems := d.check(tolerate...)
	if missing := d.missing(); resources == nil && len(missing) > 0 {
		err := s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
			m, err := c.FindFiles(ctx, &operatorv1.FindFilesRequest{Names: missing})
			for _, name := range m.GetNames() {
				d.readErrors[name] = config.ErrStored
			}
			return client.RPCError(err)
		})
		if err != nil {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning: cannot check the cluster for the missing files:", err)
		}
		if d.untrusted {
			d.fillEnvSecrets()
		}
		resources, problems = d.check(tolerate...)
	}
	if resources != nil {
		return nil
	}
	return problems
}

// fillEnvSecrets sets a placeholder for each new {env: NAME} secret, so that plan can run on a pull request
// without secrets.
func (d *document) fillEnvSecrets() {
	for _, name := range slices.Sorted(slices.Values(d.missing())) {
		if variable, ok := config.EnvSecret(name); ok {
			delete(d.readErrors, name)
			d.files[name] = []byte("placeholder-for-" + variable)
			d.source.Problems = append(d.source.Problems, source.Problem{Problem: config.Problem{
				Warning: true, Message: "{env: " + variable + "} is new: set the environment variable before applying",
			}})
		}
	}
}

// missing returns the names of the referenced files that do not exist.
func (d *document) missing() []string {
	var names []string
	for name, err := range d.readErrors {
		if errors.Is(err, fs.ErrNotExist) {
			names = append(names, name)
		}
	}
	return names
}

func newDiffCommand(s *settings) *cobra.Command {
	revision, file := uint64(0), sourceFlags{}
	cmd := &cobra.Command{
		Use:   "diff FILE",
		Short: "Compare a config with the active config",
		Long: `Compare a config with the active config. The comparison is semantic: it lists the routes,
certificates and listeners that would be created, changed or removed. If more than 10 files of a site
are added, changed or removed, they are only counted; -o wide lists up to 100 of each.

The exit code is 0 if the configs are equivalent, and 1 if they differ.`,
		Example: `  pyservectl diff config.yaml
  pyservectl diff config.yaml --revision 7
  pyservectl get config --revision 9 | pyservectl diff - --revision 7`,
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := s.loadChecked(cmd, &file, args, config.AllowEmpty)
			if err != nil {
				return err
			}
			return s.diff(cmd, d, revision)
		},
	}
	file.register(cmd)
	cmd.Flags().Uint64Var(&revision, "revision", 0, "revision to compare with (default: the active revision)")
	s.completeFlag(cmd, "revision", revisions)
	return cmd
}

func (s *settings) diff(cmd *cobra.Command, d *document, revision uint64) error {
	var response *operatorv1.DiffResponse
	err := s.withClient(cmd, func(ctx context.Context, c *client.Conn) (err error) {
		response, err = sendDiff(ctx, c, d, revision)
		return err
	})
	if err != nil {
		return err
	}
	return report.PrintDiff(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), d.source, response)
}

func sendDiff(ctx context.Context, c *client.Conn, d *document, revision uint64) (*operatorv1.DiffResponse, error) {
	stream, err := c.Diff(ctx)
	if err != nil {
		return nil, client.RPCError(err)
	}
	for _, part := range d.withManifests().parts() {
		if err := stream.Send(&operatorv1.DiffRequest{Part: part, Revision: revision}); err != nil && !errors.Is(err, io.EOF) {
			return nil, client.RPCError(err)
		}
	}
	response, err := stream.CloseAndRecv()
	return response, client.RPCError(err)
}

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
			_, err := terminal.Verbatim(cmd.OutOrStdout()).Write(config.Schema())
			return err
		},
	}
}
