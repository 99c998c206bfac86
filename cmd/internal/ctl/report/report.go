// Package report queries a cluster and renders the results of pyservectl commands. It owns the JSON schemas
// and tables, which are a public interface, and leaves flags and connecting to the commands.
package report

import "errors"

// ErrNegative reports a negative result, for exit code 1. The reason has already been printed.
var ErrNegative = errors.New("negative result")
