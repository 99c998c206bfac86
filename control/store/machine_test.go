package store

import (
	"testing"
	"time"
)

// TestAddressesAreFoundWhileAnEntryIsApplied checks that a large entry does not block the address lookups
// that heartbeats need.
func TestAddressesAreFoundWhileAnEntryIsApplied(t *testing.T) {
	m := newMachine(nil, t.TempDir())
	m.setLoggedServers([]loggedServer{{1, Server{ID: "c1", RaftAddress: "c1:1"}}})
	m.mu.Lock() // as Apply does
	defer m.mu.Unlock()
	found := make(chan string, 1)
	go func() {
		address, err := addressProvider{m}.ServerAddr("c1")
		if err != nil {
			t.Error(err)
		}
		found <- string(address)
	}()
	select {
	case address := <-found:
		if address != "c1:1" {
			t.Errorf("the address is %q", address)
		}
	case <-time.After(time.Minute):
		t.Fatal("the lookup waits for the entry")
	}
}
