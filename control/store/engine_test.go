package store

import (
	"errors"
	"io"
	mathrand "math/rand"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// sendSlowly sends a 1 MiB message with raft's deadline to a peer that pauses between 64 KiB reads, then
// reads the response.
func sendSlowly(t *testing.T, pause time.Duration) (err error) {
	testenv.Bubble(t, func(t *testing.T) {
		here, there := net.Pipe()
		var peer sync.WaitGroup
		defer peer.Wait()
		defer here.Close()
		peer.Go(func() {
			defer there.Close()
			for range 16 {
				time.Sleep(pause)
				if _, err := io.CopyN(io.Discard, there, writeChunk); err != nil {
					return
				}
			}
			time.Sleep(pause)
			there.Write([]byte("ok"))
		})
		c := &progressConn{Conn: here}
		c.SetDeadline(time.Now().Add(rpcTimeout))
		if _, err = c.Write(make([]byte, 16*writeChunk)); err == nil {
			_, err = io.ReadFull(c, make([]byte, 2))
		}
	})
	return err
}

func TestDeadlineMovesWhileBytesMove(t *testing.T) {
	if err := sendSlowly(t, rpcTimeout/2); err != nil {
		t.Error(err)
	}
}

func TestDeadlineEndsAStalledCall(t *testing.T) {
	if err := sendSlowly(t, 2*rpcTimeout); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the call ended with %v", err)
	}
}

func TestLongerDeadlineOfASnapshotIsKept(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		here, there := net.Pipe()
		var peer sync.WaitGroup
		defer peer.Wait()
		defer here.Close()
		peer.Go(func() {
			defer there.Close()
			io.CopyN(io.Discard, there, 1)
			time.Sleep(5 * rpcTimeout) // it loads the snapshot
			there.Write([]byte("o"))
		})
		c := &progressConn{Conn: here}
		c.SetDeadline(time.Now().Add(10 * rpcTimeout))
		if _, err := c.Write([]byte("s")); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Error(err)
		}
	})
}

// TestLargeRevisionOverSlowLinks commits 2 MB over links so slow that the transfer takes twice the RPC
// timeout, in virtual time.
func TestLargeRevisionOverSlowLinks(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		leader := c.get("c1")
		c.network.Throttle("c2:1", 100_000)
		c.network.Throttle("c3:1", 100_000)
		large := make([]byte, 2_000_000)
		mathrand.New(mathrand.NewSource(1)).Read(large)
		began := time.Now()
		mustCommit(t, leader, map[string]string{"a": string(large)}, "large")
		if took := time.Since(began); took < 2*rpcTimeout {
			t.Errorf("the links are not slow: the revision took %s", took)
		}
		mustCommit(t, leader, map[string]string{"a": "small"}, "small")
		if !leader.IsLeader() {
			t.Error("the leader has lost its leadership")
		}
		for _, name := range []string{"c2", "c3"} {
			testenv.Eventually(t, name+" has both revisions", func() bool {
				active := c.get(name).Active()
				return active != nil && active.Number == 2
			})
		}
	})
}
