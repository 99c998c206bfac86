package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestEnvironmentSetsFlags(t *testing.T) {
	for name, tt := range map[string]struct {
		args        []string
		environment map[string]string
		want        string // name, nodes and controls
		problem     string
	}{
		"nothing":          {nil, nil, "default 3 [a]", ""},
		"the command line": {[]string{"--name", "x", "--data-dir", "d"}, nil, "x 3 [a]", ""},
		"the environment": {
			nil, map[string]string{"PYSERVE_NAME": "y", "PYSERVE_NODES": "5", "PYSERVE_CONTROL": "b:1,c:2"}, "y 5 [b:1 c:2]", "",
		},
		"both": {[]string{"--name", "x"}, map[string]string{"PYSERVE_NAME": "y"}, "x 3 [a]", ""},
		"the default on the command line": {
			[]string{"--name", "default"}, map[string]string{"PYSERVE_NAME": "y"}, "default 3 [a]", "",
		},
		"an empty value counts": {nil, map[string]string{"PYSERVE_NAME": ""}, " 3 [a]", ""},
		"not a number": {
			nil, map[string]string{"PYSERVE_NODES": "many", "PYSERVE_DATA_DIR": "d"}, "", "PYSERVE_NODES",
		},
		"not a truth value": {
			nil, map[string]string{"PYSERVE_EPHEMERAL": "yes", "PYSERVE_DATA_DIR": "d"}, "",
			`PYSERVE_EPHEMERAL: must be true or false, not "yes"`,
		},
		"quotes of an environment file": {
			nil, map[string]string{"PYSERVE_NAME": "\"y\"\r", "PYSERVE_NODES": "'5'"}, "y 5 [a]", "",
		},
		"quotes within a value": {nil, map[string]string{"PYSERVE_NAME": `"y" "z"`}, `"y" "z" 3 [a]`, ""},
		"a list with spaces":    {[]string{"--control", "b:1, c:2"}, nil, "default 3 [b:1 c:2]", ""},
		"a variable without a flag": {
			nil, map[string]string{"PYSERVE_HELP": "x", "PYSERVE_JOIN_TOKEN": "t"}, "default 3 [a]", "",
		},
		"a service of Kubernetes": {
			nil, map[string]string{"PYSERVE_NODES": "5", "PYSERVE_PORT": "tcp://10.96.0.7:8080"}, "default 5 [a]", "",
		},
		"lower case is ignored": {nil, map[string]string{"pyserve_name": "y"}, "default 3 [a]", ""},
	} {
		t.Run(name, func(t *testing.T) {
			flags := pflag.NewFlagSet("", pflag.ContinueOnError)
			flags.Bool("help", false, "")
			flags.Bool("ephemeral", false, "")
			text, dir := flags.String("name", "default", ""), flags.String("data-dir", "", "")
			flags.Int("port", 8080, "")
			nodes, controls := flags.Int("nodes", 3, ""), flags.StringSlice("control", []string{"a"}, "")
			if err := flags.Parse(tt.args); err != nil {
				t.Fatal(err)
			}
			err := setFromEnvironment(flags, func(name string) (string, bool) {
				value, ok := tt.environment[name]
				return value, ok
			})
			trimLists(flags)
			if tt.problem != "" {
				if err == nil || !strings.Contains(err.Error(), tt.problem) || *dir != "d" {
					t.Errorf("the error is %v, and --data-dir %q", err, *dir)
				}
				return
			}
			if got := fmt.Sprintf("%s %d %v", *text, *nodes, *controls); err != nil || got != tt.want {
				t.Errorf("got %q, %v, want %q", got, err, tt.want)
			}
		})
	}
}

func TestMisspelledVariablesAreFound(t *testing.T) {
	for entry, want := range map[string]string{
		"PYSERVE_CONTORL=c:7400":  "PYSERVE_CONTROL",
		"PYSERVE_DATADIR=/data":   "PYSERVE_DATA_DIR",
		"PYSERVE_DATA-DIR=/data":  "PYSERVE_DATA_DIR",
		"PYSERVE_LOGLEVEL=debug":  "PYSERVE_LOG_LEVEL",
		"PYSERVE_JOIN_TOKNE=psj1": "PYSERVE_JOIN_TOKEN",
		"pyserve_name=n1":         "PYSERVE_NAME",
		"PYSERVE_LISTEN_=:80":     "PYSERVE_LISTEN",

		"PYSERVE_CONTROL=c:7400":                             "",
		"PYSERVE_NODES=3":                                    "", // belongs to another command
		"PYSERVE_JOIN_TOKEN=psj1":                            "",
		"PYSERVE_VERSION=1.2.0":                              "",
		"PYSERVE_HOME=/opt":                                  "",
		"PYSERVE_":                                           "",
		"PYSERVE":                                            "",
		"PATH=/bin":                                          "",
		"PYSERVE_PORT=tcp://10.96.0.7:8080":                  "",
		"PYSERVE_SERVICE_HOST=10.96.0.7":                     "",
		"PYSERVE_SERVICE_PORT=8080":                          "",
		"PYSERVE_SERVICE_PORT_HTTP=8080":                     "",
		"PYSERVE_PORT_7946_UDP=udp://10.96.0.7:7946":         "",
		"PYSERVE_PORT_7946_TCP_ADDR=10.96.0.7":               "",
		"PYSERVE_JOIN_PORT=tcp://10.96.0.8:7400":             "",
		"PYSERVE_CONTROL_0_SERVICE_PORT=7400":                "",
		"PYSERVE_CONTROL_PORT_7400_TCP=tcp://10.96.0.8:7400": "",
	} {
		got := ""
		for _, v := range misspelledVariables(newRoot(), []string{entry}) {
			got += v.Similar
		}
		if got != want {
			t.Errorf("%s: similar to %q, want %q", entry, got, want)
		}
	}
}
