package accesslog

import (
	"io"
	"testing"
)

// BenchmarkLog measures the per-request cost of logging. It also reports the entries dropped because the
// writer fell behind.
func BenchmarkLog(b *testing.B) {
	for _, c := range []struct {
		name   string
		format Format
	}{{"text", Text}, {"json", JSON}} {
		b.Run(c.name, func(b *testing.B) {
			l := newLog(b, Options{Writer: io.Discard, Format: c.format})
			b.ReportAllocs()
			b.RunParallel(func(pb *testing.PB) {
				e := typicalEntry()
				for pb.Next() {
					l.Log(&e)
				}
			})
			closeLog(b, l)
			b.ReportMetric(float64(l.Dropped())/float64(b.N), "dropped/op")
		})
	}
}

// BenchmarkLogFull measures Log with a full queue.
func BenchmarkLogFull(b *testing.B) {
	d := &disk{hangs: make(chan struct{})}
	l := newLog(b, small(d))
	e := typicalEntry()
	b.ReportAllocs()
	for b.Loop() {
		l.Log(&e)
	}
	close(d.hangs)
	closeLog(b, l)
}

// BenchmarkLine measures formatting.
func BenchmarkLine(b *testing.B) {
	for _, c := range []struct {
		name   string
		format Format
	}{{"text", Text}, {"json", JSON}} {
		b.Run(c.name, func(b *testing.B) {
			e := typicalEntry()
			f := newFormatter(c.format, nil, defaultMaxValue)
			var buf lineBuffer
			b.ReportAllocs()
			for b.Loop() {
				f.format(&buf, &e)
			}
			b.SetBytes(int64(len(buf.line)))
		})
	}
}

// BenchmarkQueue measures the queue without formatting.
func BenchmarkQueue(b *testing.B) {
	l := newIdleLog(Options{}.withDefaults())
	e := typicalEntry()
	text := []byte(line(&e, JSON, defaultMaxValue))
	b.ReportAllocs()
	for b.Loop() {
		l.enqueue(text)
		if _, ok := l.queue.next(); !ok {
			b.Fatal("no record")
		}
		l.queue.release()
	}
}
