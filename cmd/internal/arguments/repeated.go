package arguments

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Repeated returns the single-value flags that were given more than once, such as "--timeout". The last
// value applies.
func Repeated(cmd *cobra.Command) (names []string) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if v, ok := f.Value.(*countedValue); ok && v.overridden() {
			names = append(names, "--"+f.Name)
		}
	})
	return names
}

// countedValue counts how often a flag is set.
type countedValue struct {
	pflag.Value
	count int
}

func (v *countedValue) Set(text string) error {
	v.count++
	return v.Value.Set(text)
}

// overridden reports whether repeating the flag discarded an earlier value. For flags that merge values, it
// defers to the value's Overridden method.
func (v *countedValue) overridden() bool {
	if merging, ok := v.Value.(interface{ Overridden() bool }); ok {
		return merging.Overridden()
	}
	return v.count > 1
}

func unwrap(v pflag.Value) pflag.Value {
	if counted, ok := v.(*countedValue); ok {
		return counted.Value
	}
	return v
}

// countFlags wraps the non-slice flags of cmd and its subcommands to count their occurrences for Repeated.
func countFlags(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		countFlags(sub)
	}
	count := func(f *pflag.Flag) {
		if _, isList := f.Value.(pflag.SliceValue); isList {
			return
		}
		f.Value = &countedValue{Value: unwrap(f.Value)}
		if f.DefValue == "0s" {
			f.DefValue = "0" // help omits "0s" only for pflag's own duration type
		}
	}
	cmd.Flags().VisitAll(count)
	cmd.PersistentFlags().VisitAll(count)
}
