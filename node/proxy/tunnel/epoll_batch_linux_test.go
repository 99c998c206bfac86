package tunnel

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
)

// Small send buffers make some batched writes short. More tunnels are active than fit in a batch or in the reactor's buffer.
func TestBatchedTunnelsKeepTheirDataApart(t *testing.T) {
	b := batchtest.Always(t)
	s := NewSet(Options{Batcher: b})
	t.Cleanup(func() { closeNow(s) })
	const tunnels, size = 2 * batch.MaxWrites, 96 << 10
	var peers sync.WaitGroup
	transfer := func(seed byte, from, to net.Conn) {
		random := rand.NewChaCha8([32]byte{seed})
		data := make([]byte, size)
		random.Read(data)
		peers.Go(func() {
			for rest := data; len(rest) > 0; {
				n, err := from.Write(rest[:min(len(rest), 1+int(random.Uint64()%(12<<10)))])
				if rest = rest[n:]; err != nil {
					t.Error(err)
					return
				}
			}
			from.(*net.TCPConn).CloseWrite()
		})
		peers.Go(func() {
			if got, err := io.ReadAll(to); err != nil || !bytes.Equal(got, data) {
				t.Errorf("stream %d: received %d bytes, %v, want the %d that were sent", seed, len(got), err, size)
			}
		})
	}
	for i := range byte(tunnels) {
		client, near := tcpPair(t)
		backend, far := tcpPair(t)
		near.(*net.TCPConn).SetWriteBuffer(4 << 10)
		far.(*net.TCPConn).SetWriteBuffer(4 << 10)
		startTunnelAs(t, s, Tunnel{Client: near, Backend: far}, client, backend)
		transfer(2*i, client, backend)
		transfer(2*i+1, backend, client)
	}
	peers.Wait()
	if got := s.Totals(); got.ToBackend.Bytes != tunnels*size || got.ToClient.Bytes != tunnels*size {
		t.Errorf("totals %+v, want %d bytes in each direction", got, tunnels*size)
	}
	if _, writes := b.Totals(); writes == 0 {
		t.Error("no write was batched")
	}
}
