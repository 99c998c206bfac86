package main

import (
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// flagGroup is a section of a command's help. flags holds space-separated names, in the order shown.
type flagGroup struct{ title, flags string }

const (
	configFlags    = "config filename var var-file"
	accessLogFlags = "access-log-format access-log-fields access-log-max-size access-log-keep"
	tuningFlags    = "max-memory event-loops write-batching handover-timeout"
	discoveryFlags = "kubernetes consul consul-datacenter consul-token-file consul-ca-file consul-cert-file " +
		"consul-key-file"
)

var runFlagGroups = []flagGroup{
	{"Main", "from to email local-ca print-config data-dir listen access-log"},
	{"Config", configFlags + " allow-files max-site-storage"},
	{"Monitoring", "control-admin dashboard admin pprof " + accessLogFlags},
	{"Cluster", "name control-listen advertise control-gossip gossip advertise-gossip raft raft-timeout"},
	{"Discovery and DNS", "docker " + discoveryFlags + " dns-hook public-address"},
	{"Tuning", tuningFlags},
}

var nodeFlagGroups = []flagGroup{
	{"Main", "control token-file name data-dir listen allow-files"},
	{"Standalone", configFlags},
	{"Monitoring", "admin pprof access-log " + accessLogFlags},
	{"Cluster", "ephemeral gossip advertise-gossip join"},
	{"Discovery and DNS", "docker " + discoveryFlags + " public-address"},
	{"Tuning", tuningFlags},
}

var controlFlagGroups = []flagGroup{
	{"Main", "listen advertise name data-dir cluster-name"},
	{"Replication", "raft advertise-raft join token-file bootstrap-expect control-token-file raft-timeout force-single"},
	{"Monitoring", "admin dashboard pprof"},
	{"Cluster", "join-token-file gossip advertise-gossip forget-after max-site-storage"},
	{"Discovery and DNS", discoveryFlags + " dns-hook"},
}

// groupFlags replaces the alphabetical list of flags in cmd's help with groups. Flags without a group, such as
// --help, come last.
func groupFlags(cmd *cobra.Command, groups []flagGroup) *cobra.Command {
	usage := cmd.UsageFunc()
	cmd.SetUsageFunc(func(cmd *cobra.Command) error {
		out := cmd.OutOrStderr()
		var text strings.Builder
		cmd.SetOut(&text)
		err := usage(cmd)
		cmd.SetOut(out)
		if err != nil {
			return err
		}

		flags := cmd.LocalFlags()
		grouped := strings.Replace(text.String(), "Flags:\n"+flags.FlagUsages(), groupedUsages(flags, groups), 1)
		_, err = io.WriteString(out, grouped)
		return err
	})
	return cmd
}

func groupedUsages(flags *pflag.FlagSet, groups []flagGroup) string {
	var text strings.Builder
	listed := map[string]bool{}
	for _, group := range groups {
		section := &pflag.FlagSet{} // unsorted
		for name := range strings.FieldsSeq(group.flags) {
			section.AddFlag(flags.Lookup(name))
			listed[name] = true
		}
		text.WriteString(group.title + " Flags:\n" + section.FlagUsages() + "\n")
	}

	others := &pflag.FlagSet{}
	flags.VisitAll(func(f *pflag.Flag) {
		if !listed[f.Name] {
			others.AddFlag(f)
		}
	})
	return text.String() + "Other Flags:\n" + others.FlagUsages()
}
