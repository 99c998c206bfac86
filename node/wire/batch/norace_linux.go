//go:build !race

package batch

func announceWrites() {}
