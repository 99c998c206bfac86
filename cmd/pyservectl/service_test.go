package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestMembersAsPrinted(t *testing.T) {
	both := []string{"api", "10.0.0.1:80", "[::1]:80"}
	for members, want := range map[string][]string{
		"10.0.0.1:80|[::1]:80":   both,
		"10.0.0.1:80,[::1]:80":   both,
		"10.0.0.1:80,|[::1]:80":  both,
		"10.0.0.1:80, [::1]:80,": both,
		",":                      nil,
		"":                       nil,
		"10.0.0.1:80,81":         nil,
		"10.0.0.1:80|and|2|more": nil,
	} {
		var got []string
		run := withMembers(func(_ *cobra.Command, args []string) error {
			got = args
			return nil
		})
		err := run(nil, strings.Split("api|"+members, "|"))
		if !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", members, got, want)
		}
		if (err != nil) != (want == nil) {
			t.Errorf("%q: error %v", members, err)
		}
	}
}
