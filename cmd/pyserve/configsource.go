package main

import (
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/source"
)

// configSource selects the config of a standalone node or of pyserve up.
type configSource struct {
	main                  string
	paths, vars, varFiles []string
}

func (c *configSource) registerVariables(f *pflag.FlagSet) {
	f.StringArrayVar(&c.vars, "var", nil, "value of a declared variable, as NAME=VALUE; can be repeated")
	f.StringArrayVar(&c.varFiles, "var-file", nil, "dotenv or YAML file with variable values; can be repeated")
}

// nonEmpty drops empty values, which come from empty environment variables.
func nonEmpty(values ...string) []string {
	return slices.DeleteFunc(slices.Clone(values), func(v string) bool { return v == "" })
}

func (c configSource) allPaths() []string { return nonEmpty(append([]string{c.main}, c.paths...)...) }

func (c configSource) isSet() bool { return len(c.allPaths()) > 0 }

func (c configSource) String() string { return strings.Join(c.allPaths(), ", ") }

// load rereads the config and its variable files. It rejects a team's config, which is only part of a cluster's.
func (c configSource) load() (*source.Config, error) {
	loaded, err := source.Load(c.allPaths(), source.Options{
		Vars: nonEmpty(c.vars...), VarFiles: nonEmpty(c.varFiles...), Getenv: os.Getenv,
	})
	if err != nil {
		return nil, err
	}
	if team, line := config.TeamOf(loaded.Data); team != "" {
		message := "the config belongs to team " + team + ": apply it to a cluster with pyservectl apply, " +
			"or remove this key to serve it alone"
		return nil, problemsError([]source.Problem{loaded.Locate(config.Problem{Line: line, Path: "team", Message: message})})
	}
	return loaded, nil
}

func problemsError(problems []source.Problem) error {
	var lines []string
	for _, p := range problems {
		if !p.Warning {
			lines = append(lines, p.String())
		}
	}
	return errors.New("invalid config:\n" + strings.Join(lines, "\n"))
}
