// Package longlock provides a mutex that may be held while waiting for a timer or another machine.
//
// A goroutine that waits for a [sync.Mutex] stops virtual time (see testing/synctest), so a test
// would hang if the holder waits for a timer.
package longlock

import "sync"

// Mutex is like [sync.Mutex]. The zero value is unlocked.
type Mutex struct {
	once sync.Once
	held chan struct{}
}

// Lock waits until m is unlocked, and locks it.
func (m *Mutex) Lock() {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	m.held <- struct{}{}
}

// Unlock unlocks m, which must be locked.
func (m *Mutex) Unlock() { <-m.held }
