//go:build !race

package batch

func announceWrites() {}

func announceReads(opcode, int) {}
