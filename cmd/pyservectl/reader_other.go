//go:build !unix

package main

import "github.com/spf13/cobra"

// endWithReader does nothing on this platform; the command exits on its next write.
func endWithReader(*cobra.Command) (stop func()) { return func() {} }
