package porttest

import (
	"errors"
	"math/rand/v2"
	"net"
	"runtime"
	"strconv"
	"sync"
	"syscall"
	"testing"
)

// These ports are below the ephemeral range, so no outgoing connection can take one before its server
// listens.
const (
	firstPort, lastPort = 12_000, 32_000
	blockSize           = 100
	maxBlocks           = 40 // per process; ports are reused after that
)

// reserved holds this process's port blocks. The process listens on the first port of each block so that other
// test processes do not use the block.
var reserved struct {
	mu     sync.Mutex // guards the fields below
	blocks []net.Listener
	taken  int
}

func nextPort() (int, error) {
	reserved.mu.Lock()
	defer reserved.mu.Unlock()
	block, offset := reserved.taken/(blockSize-1)%maxBlocks, reserved.taken%(blockSize-1)
	for try := 0; block == len(reserved.blocks); try++ {
		if try == 1000 {
			return 0, errors.New("no free port block")
		}
		first := firstPort + blockSize*rand.N((lastPort-firstPort)/blockSize)
		if l, err := net.Listen("tcp", local(first)); err == nil {
			reserved.blocks = append(reserved.blocks, l)
		}
	}
	reserved.taken++
	return reserved.blocks[block].Addr().(*net.TCPAddr).Port + 1 + offset, nil
}

func take() (int, error) {
	for range 1000 {
		if port, err := nextPort(); err != nil || IsFree(port) {
			return port, err
		}
	}
	return 0, errors.New("no free port")
}

// Free returns a port that is free for TCP and UDP and reserved for the caller.
func Free(t testing.TB) int {
	t.Helper()
	port, err := take()
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// FreeAddress returns 127.0.0.1 with a port chosen as by [Free].
func FreeAddress() (string, error) {
	port, err := take()
	return local(port), err
}

// Listen listens on a port from [Free], so that the test can close the listener and listen there again.
func Listen(t testing.TB) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", local(Free(t)))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// IsFree reports whether a port is free for TCP and UDP.
func IsFree(port int) bool {
	// A child forked during the probe would keep the sockets open until it calls exec. On other systems,
	// package net acquires this non-reentrant lock itself.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := net.Listen("tcp", local(port))
	if err != nil {
		return false
	}
	defer l.Close()
	packets, err := net.ListenPacket("udp", local(port))
	if err != nil {
		return false
	}
	packets.Close()
	return true
}

func local(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
