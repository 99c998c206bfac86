package main

import (
	"context"
	"errors"
	"slices"
)

// cleanups undoes startup steps in reverse order. Add each cleanup as soon as its step succeeds.
type cleanups []func(context.Context) error

// add registers a cleanup.
func (c *cleanups) add(undo func(context.Context) error) { *c = append(*c, undo) }

// run runs all cleanups and joins their errors. ctx bounds graceful shutdown.
func (c *cleanups) run(ctx context.Context) error {
	var problems []error
	for _, undo := range slices.Backward(*c) {
		problems = append(problems, undo(ctx))
	}
	*c = nil
	return errors.Join(problems...)
}
