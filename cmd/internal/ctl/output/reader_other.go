//go:build !unix

package output

import "github.com/spf13/cobra"

// CancelOnClosedPipe does nothing on this platform; the command exits on its next write.
func CancelOnClosedPipe(*cobra.Command) (stop func()) { return func() {} }
