package listener

import (
	"net"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// Otherwise the greeting of a MySQL, SMTP or SSH server would be delayed by up to twice maxSilence.
func TestEagerConnectionWakesItsWorker(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	silent, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	w := &idleWorkers{limit: 1, timeout: time.Hour, silence: time.NewTimer(time.Hour)} // endSilence never runs
	defer w.close()
	s := w.acquireSlot()
	w.pass(acceptedConn{tcp: socket.New(silent.(*net.TCPConn)), eager: true})
	if !s.woken {
		t.Error("the worker waits for data, want it woken")
	}
	w.releaseSlot(s)
}
