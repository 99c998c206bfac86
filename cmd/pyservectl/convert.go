package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/convert"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

func newConvertCommand(s *settings) *cobra.Command {
	from := ""
	cmd := &cobra.Command{
		Use:   "convert FILE",
		Short: "Convert an nginx, Traefik, Caddy or HAProxy config",
		Long: `Convert the reverse proxy settings of an nginx config, a Traefik dynamic config, a Compose file with
Traefik labels, a Caddyfile or an HAProxy config, and print the result to standard output.

Lines that are unsupported or converted only approximately are listed on standard error, and as
comments on the affected routes. A route whose access rules cannot be converted rejects all requests.

Exit code 0 means that everything was converted, 1 that some lines were listed, and 2 that the file
could not be read.`,
		Example: `  pyservectl convert /etc/nginx/nginx.conf > config.yaml
  docker compose config | pyservectl convert - > config.yaml
  pyservectl convert --from caddy sites.txt > config.yaml`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			result, err := convertFile(args[0], from, cmd.InOrStdin())
			if err != nil {
				return err
			}
			errs := cmd.ErrOrStderr()
			for _, f := range result.Findings {
				fmt.Fprintln(errs, output.Printable(f.String()))
			}
			for _, note := range result.Notes {
				fmt.Fprintln(errs, "note:", note)
			}
			problems := checkConverted(result.Document)
			report.PrintProblems(errs, "generated config", problems)
			fmt.Fprintf(errs, "%s: %d of %s converted, %s\n", output.Printable(args[0]), result.Settings-result.Listed,
				output.Count(result.Settings, "setting"), output.Count(result.Routes, "route"))
			if s.output.Structured() {
				err = s.output.Print(cmd.OutOrStdout(), convertedJSON(result))
			} else {
				_, err = terminal.Verbatim(cmd.OutOrStdout()).Write(result.Document)
			}
			if err == nil && len(result.Findings)+len(problems) > 0 {
				return report.ErrNegative
			}
			return err
		},
	}
	cmd.Flags().StringVar(&from, "from", "",
		"input `FORMAT`: nginx, traefik, caddy or haproxy (default: detected from the content)")
	return cmd
}

// convertFile converts a file, or standard input if name is "-".
func convertFile(name, from string, stdin io.Reader) (*convert.Result, error) {
	text, err := readForeign(name, stdin)
	if err != nil {
		return nil, err
	}
	format := convert.Format(strings.ToLower(from))
	if from == "" {
		if format, err = convert.Detect(text); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	} else if !slices.Contains(convert.Formats(), format) {
		return nil, fmt.Errorf("--from must be nginx, traefik, caddy or haproxy, not %q", from)
	}
	included := includeResolver(name)
	if name == "-" {
		name = "standard input"
	}
	return convert.Convert(format, convert.File{Name: name, Text: text}, included)
}

// readForeign reads another proxy's config, normalizing its encoding and line endings.
func readForeign(name string, stdin io.Reader) (string, error) {
	data, _, err := config.ReadFile(name, stdin)
	if err != nil {
		return "", err
	}
	return strings.TrimPrefix(string(yamltext.UnixLines(config.Text(data))), "\uFEFF"), nil
}

// includePaths returns the candidate paths for an include directive in file. Paths under /etc/nginx are also
// tried relative to the file's directory, because the file may be a copy from another machine. If the file is
// named nginx.conf, its directory is tried first.
func includePaths(file, pattern string) []string {
	folder := filepath.Dir(file)
	rest, isNginx := strings.CutPrefix(pattern, "/etc/nginx/")
	switch {
	case isNginx && filepath.Base(file) == "nginx.conf":
		return []string{filepath.Join(folder, rest), pattern}
	case isNginx:
		return []string{pattern, filepath.Join(folder, rest)}
	case filepath.IsAbs(pattern):
		return []string{pattern}
	}
	return []string{filepath.Join(folder, pattern), filepath.Join(folder, "..", pattern)}
}

// includeResolver returns a resolver for the include directives of a file.
func includeResolver(file string) convert.Included {
	isHidden := func(name string) bool { return strings.HasPrefix(filepath.Base(name), ".") }
	return func(pattern string) ([]convert.File, error) {
		for _, one := range includePaths(file, pattern) {
			names, err := filepath.Glob(one)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", pattern, err)
			}
			var files []convert.File
			for _, name := range names {
				if isHidden(name) && !isHidden(one) { // glob(3) skips hidden files
					continue
				}
				// Do not skip a broken symlink: its target may contain access rules.
				if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
					continue
				}
				text, err := readForeign(name, nil)
				if err != nil {
					return nil, err
				}
				files = append(files, convert.File{Name: name, Text: text})
			}
			if len(files) > 0 {
				return files, nil
			}
		}
		return nil, nil
	}
}

// checkConverted returns the errors in a generated config. Referenced files are not read, since they
// may be on another machine.
func checkConverted(document []byte) []report.Problem {
	_, found := config.Parse(document, func(string) ([]byte, error) { return nil, config.ErrStored })
	var problems []report.Problem
	for _, p := range found {
		if !p.Warning {
			problems = append(problems, report.Problem{Line: p.Line, Path: p.Path, Message: p.Message})
		}
	}
	return problems
}

// convertedJSON returns the result for -o json and -o yaml.
func convertedJSON(result *convert.Result) any {
	type finding struct {
		File    string `json:"file"`
		Line    int    `json:"line"`
		Message string `json:"message"`
	}
	findings := make([]finding, 0, len(result.Findings))
	for _, f := range result.Findings {
		findings = append(findings, finding(f))
	}
	return map[string]any{
		"document": string(result.Document), "findings": findings, "settings": result.Settings, "listed": result.Listed,
	}
}
