// Package configsource loads the config files that the flags of a pyserve command name.
package configsource

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/source"
)

// Source selects the config of a standalone node, pyserve run or pyserve up.
type Source struct {
	Main                  string
	Paths, Vars, VarFiles []string
}

// RegisterVariables adds the flags --var and --var-file.
func (c *Source) RegisterVariables(f *pflag.FlagSet) {
	f.StringArrayVar(&c.Vars, "var", nil, "value of a declared variable, as NAME=VALUE; can be repeated")
	f.StringArrayVar(&c.VarFiles, "var-file", nil, "dotenv or YAML file with variable values; can be repeated")
}

// NonEmpty drops empty values, which come from empty environment variables.
func NonEmpty(values ...string) []string {
	return slices.DeleteFunc(slices.Clone(values), func(v string) bool { return v == "" })
}

// AllPaths returns the files and directories to merge.
func (c Source) AllPaths() []string { return NonEmpty(append([]string{c.Main}, c.Paths...)...) }

// IsSet reports whether a flag names a config.
func (c Source) IsSet() bool { return len(c.AllPaths()) > 0 }

func (c Source) String() string { return strings.Join(c.AllPaths(), ", ") }

// Load rereads the config and its variable files. It rejects a team's config, which is only part of
// a cluster's.
func (c Source) Load() (*source.Config, error) {
	loaded, err := source.Load(c.AllPaths(), source.Options{
		Vars: NonEmpty(c.Vars...), VarFiles: NonEmpty(c.VarFiles...), Getenv: os.Getenv,
	})
	if err != nil {
		return nil, err
	}
	if team, line := config.TeamOf(loaded.Data); team != "" {
		message := "the config belongs to team " + team + ": apply it to a cluster with pyservectl apply, " +
			"or remove this key to serve it alone"
		problem := loaded.Locate(config.Problem{Line: line, Path: "team", Message: message})
		return nil, &InvalidError{[]source.Problem{problem}}
	}
	return loaded, nil
}

// Config is a valid config with the files that it references.
type Config struct {
	*source.Config
	Files     map[string][]byte
	Resources *model.Resources
}

// LoadValid loads and validates the config, for a control node.
func (c Source) LoadValid() (*Config, error) {
	loaded, err := c.Load()
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{}
	resources, problems := loaded.Parse(func(name string) ([]byte, error) {
		data, err := loaded.ReadFile(name)
		if err == nil {
			files[name] = data
		}
		return data, err
	})
	if resources == nil {
		return nil, &InvalidError{problems}
	}
	return &Config{loaded, files, resources}, nil
}

// Digest identifies the config's content, including its variables, secrets, files and sites.
func (c *Config) Digest() string {
	h := sha256.New()
	fmt.Fprintf(h, "%x", sha256.Sum256(c.Data))
	for _, name := range slices.Sorted(maps.Keys(c.Files)) {
		fmt.Fprintf(h, "%q%x", name, sha256.Sum256(c.Files[name]))
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}

// InvalidError is the error for an invalid config.
type InvalidError struct{ Problems []source.Problem }

// Error lists the problems, without the warnings.
func (e *InvalidError) Error() string {
	lines := []string{"invalid config:"}
	for _, p := range e.Problems {
		if !p.Warning {
			lines = append(lines, p.String())
		}
	}
	return strings.Join(lines, "\n")
}
