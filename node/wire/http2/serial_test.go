package http2

import (
	"io"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/serialtest"
)

// BenchmarkSerialWorkers takes an idle worker and returns it. The workers' goroutines are left out, since they run
// outside the lock.
func BenchmarkSerialWorkers(b *testing.B) {
	w := new(Workers)
	w.Keep(true)
	defer w.Keep(false)
	var cores [2]chan func()
	for i := range cores {
		cores[i] = make(chan func(), 1)
		w.park(cores[i])
	}
	serialtest.Measure(b, func(int) { w.Go(nil) }, func(core int) {
		<-cores[core]
		w.park(cores[core])
	})
}

// BenchmarkSerialCall makes a unary gRPC call on a backend connection, without the system calls, which calls share.
func BenchmarkSerialCall(b *testing.B) {
	c := &Client{nextID: 1, maxStreams: initialStreams, maxHeader: maxHeaderList, limit: new(RequestLimit)}
	c.begin(nil)
	c.client, c.firstWindow, c.sendWindow, c.writer.flushing = c, minStreamWindow, 1<<60, true
	field := func(name, value string) []byte { return AppendField(nil, []byte(name), []byte(value)) }
	head := append(field(":status", "200"), field("content-type", "application/grpc")...)
	trailers, message := field("grpc-status", "0"), make([]byte, 64)
	check := func(err error) {
		if err != nil && err != io.EOF {
			b.Error(err)
		}
	}
	receive := func(h frameHeader, payload []byte) {
		h.length = len(payload)
		check(c.handle(h, payload))
	}
	conns, buffers := [2]*Conn{NewConn(), NewConn()}, [2][]byte{make([]byte, 4096), make([]byte, 4096)}
	serialtest.CountShards(ParallelConns).Measure(b, func(core int) {
		check(c.Open(conns[core]))
	}, func(core int) {
		c.writer.out = c.writer.out[:0]
		_, err := conns[core].Write(requests["POST"])
		check(err)
	}, func(core int) {
		id := conns[core].stream.id
		receive(frameHeader{kind: frameHeaders, flags: flagEndHeaders, stream: id}, head)
		receive(frameHeader{kind: frameData, stream: id}, message)
		receive(frameHeader{kind: frameHeaders, flags: flagEndHeaders | flagEndStream, stream: id}, trailers)
		c.wakeReaders()
	}, func(core int) {
		var err error
		for err == nil {
			_, err = conns[core].Read(buffers[core])
		}
		check(err)
	}, func(core int) {
		if !conns[core].Release() {
			b.Error("the stream is not reusable")
		}
	})
}
