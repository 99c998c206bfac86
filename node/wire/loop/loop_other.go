//go:build !linux

package loop

// Set is always nil on this system.
type Set struct{}

func New(Options) *Set                  { return nil }
func (*Set) Always() bool               { return false }
func (*Set) Wanted() bool               { return false }
func (*Set) Go(*Gate, func(*Task)) bool { return false }
func (*Set) Run(f func(*Task))          { f(nil) }
func (*Set) Stats() []Stats             { return nil }
func (*Set) Close()                     {}

// Gate is unused on this system.
type Gate struct{}

// Task is always nil on this system.
type Task struct{}

func (*Task) OnLoop() bool     { return false }
func (*Task) Stay() bool       { return false }
func (*Task) Home() int        { return 0 }
func (*Task) Leave()           {}
func (*Task) Offload(f func()) { f() }
