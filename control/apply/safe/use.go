package safe

import (
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/control/traffic"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// A success counts as traffic for usedFor. busyRequests of them in the recent traffic count for
	// busyFor.
	usedFor, busyFor = 24 * time.Hour, time.Hour
	busyRequests     = 50
	// usePrecision is how much a stored time may lag, which bounds the writes.
	usePrecision = 15 * time.Minute
	// maxUseBytes limits the record. Further routes are known only by their recent traffic.
	maxUseBytes = 192 << 10
)

// Use remembers which routes have had successful requests, for longer than nodes do. The zero value
// knows none.
type Use struct{ *storev1.RouteUse }

// Used reports whether a route has had a success within a day.
func (u Use) Used(route string, now time.Time) bool {
	return now.Sub(time.Unix(u.GetUsed()[route], 0)) < usedFor+usePrecision
}

// Busy reports whether a route has had many successes within an hour.
func (u Use) Busy(route string, now time.Time) bool {
	return now.Sub(time.Unix(u.GetBusy()[route], 0)) < busyFor
}

// With returns the record with recent traffic added. It returns u itself if that is precise enough.
func (u Use) With(recent traffic.ByRoute, now time.Time) Use {
	next := &storev1.RouteUse{Used: map[string]int64{}, Busy: map[string]int64{}}
	maps.Copy(next.Used, u.GetUsed())
	maps.Copy(next.Busy, u.GetBusy())
	maps.DeleteFunc(next.Used, func(route string, _ int64) bool { return !u.Used(route, now) })
	maps.DeleteFunc(next.Busy, func(route string, _ int64) bool { return !u.Busy(route, now) })

	size, outdated := proto.Size(next), false
	note := func(times map[string]int64, route string) {
		at, known := times[route]
		if !known {
			if size += len(route) + 16; size > maxUseBytes {
				return
			}
		}
		outdated = outdated || now.Sub(time.Unix(at, 0)) > usePrecision
		times[route] = now.Unix()
	}
	for route, usage := range recent {
		if route == traffic.Handshakes || route == Unrouted || usage.Good() == 0 {
			continue
		}
		note(next.Used, route)
		if usage.Good() >= busyRequests {
			note(next.Busy, route)
		}
	}

	if !outdated {
		return u
	}
	return Use{next}
}
