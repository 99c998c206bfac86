package accesslog

import (
	"encoding/binary"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
)

func newRing(blocks int) *ring {
	r := new(ring)
	r.init(blocks)
	return r
}

// filling returns a record that fills the given number of blocks.
func filling(blocks uint64) []byte { return make([]byte, blocks*blockSize) }

func TestFullRing(t *testing.T) {
	r := newRing(8)
	for i := range 4 {
		at, halfFull, ok := r.reserve(2)
		if !ok || halfFull != (i > 1) {
			t.Fatalf("record %d: ok %t, half full %t", i, ok, halfFull)
		}
		r.commit(at, filling(2))
	}
	if _, _, ok := r.reserve(1); ok {
		t.Fatal("reserved more than the ring holds")
	}
	if _, ok := r.next(); !ok {
		t.Fatal("no record")
	}
	if _, _, ok := r.reserve(1); ok {
		t.Fatal("reserved a block that the consumer has not released")
	}
	r.release()
	if _, _, ok := r.reserve(2); !ok {
		t.Error("released blocks cannot be reserved")
	}
}

func TestUncommittedRecordBlocksLaterOnes(t *testing.T) {
	r := newRing(8)
	first, _, _ := r.reserve(1)
	second, _, _ := r.reserve(1)
	r.commit(second, filling(1))
	if _, ok := r.next(); ok {
		t.Fatal("read the second record before the first was committed")
	}
	r.commit(first, filling(1))
	for range 2 {
		if _, ok := r.next(); !ok {
			t.Fatal("no record")
		}
		r.release()
	}
	if r.tail.Load() != r.reserved() {
		t.Error("the ring is not empty")
	}
}

func TestRecordIsNotSplitAtEndOfRing(t *testing.T) {
	r := newRing(8)
	for range 3 {
		at, _, _ := r.reserve(2)
		r.commit(at, filling(2))
		r.next()
		r.release()
	}
	at, _, ok := r.reserve(3) // two are left before the end
	if !ok || at != 8 {
		t.Fatalf("at %d, %t, want 8", at, ok)
	}
	if _, ok := r.next(); ok {
		t.Fatal("not committed yet")
	}
	record := append(filling(2), "end"...)
	r.commit(at, record)
	if b, ok := r.next(); !ok || string(b) != string(record) {
		t.Fatalf("%q, %t", b, ok)
	}
	r.release()
	if r.tail.Load() != r.reserved() {
		t.Error("the ring is not empty")
	}
}

func TestClosedRing(t *testing.T) {
	r := newRing(8)
	at, _, _ := r.reserve(1)
	r.close()
	r.close()
	if _, _, ok := r.reserve(1); ok {
		t.Error("reserved after close")
	}
	r.commit(at, filling(1))
	if _, ok := r.next(); !ok || r.reserved() != 1 {
		t.Error("a record reserved before close is lost")
	}
}

// Many producers and a slower consumer: no record is lost, duplicated or corrupted, and the records of each
// producer stay in order.
func TestRingUnderLoad(t *testing.T) {
	const producers, records = 4, 5000
	r := newRing(64)
	var producing sync.WaitGroup
	for p := range uint64(producers) {
		producing.Go(func() {
			random := rand.New(rand.NewPCG(p, 1))
			buf := filling(16)
			for i := uint64(0); i < records; {
				blocks := 1 + random.Uint64N(16)
				at, _, ok := r.reserve(blocks)
				if !ok {
					runtime.Gosched() // GOMAXPROCS may be 1
					continue
				}
				b := buf[:blocks*blockSize]
				for j := 0; j < len(b); j += 16 {
					binary.LittleEndian.PutUint64(b[j:], p)
					binary.LittleEndian.PutUint64(b[j+8:], i)
				}
				r.commit(at, b)
				i++
			}
		})
	}
	go func() { producing.Wait(); r.close() }()
	var next [producers]uint64
	for r.head.Load()&closedBit == 0 || r.read != r.reserved() {
		b, ok := r.next()
		if !ok {
			r.release()
			runtime.Gosched()
			continue
		}
		p := binary.LittleEndian.Uint64(b)
		for j := 0; j < len(b); j += 16 {
			if binary.LittleEndian.Uint64(b[j:]) != p || binary.LittleEndian.Uint64(b[j+8:]) != next[p] {
				t.Fatalf("record %d of producer %d is corrupted or out of order", next[p], p)
			}
		}
		next[p]++
		r.release()
	}
	if next != [producers]uint64{records, records, records, records} {
		t.Errorf("%v records, want %d each", next, records)
	}
}
