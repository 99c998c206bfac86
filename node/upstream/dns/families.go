package dns

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// familySamples is the number of addresses tried when testing an address family.
	familySamples = 3
	// familyDelay is how long a connectivity test waits for one address family after the other has connected
	// (RFC 8305 section 5).
	familyDelay   = 250 * time.Millisecond
	familyTimeout = time.Second
)

// families records which address families of a name have accepted a connection, indexed by familyOf. A server
// that listens on one family only, or a node without an IPv6 route, would otherwise have half of its endpoints
// fail.
type families [2]bool

func familyOf(r Record) int {
	if r.Address.Addr().Is4() {
		return 0
	}
	return 1
}

// filter omits the records of an address family that has never accepted a connection, provided that the other
// family has. If retest is set and neither family accepts connections now, filter resets the state of both,
// since the server may come back on either family.
func (f *families) filter(ctx context.Context, o *Options, records []Record, retest bool) []Record {
	var byFamily [2][]Record
	for _, r := range records {
		byFamily[familyOf(r)] = append(byFamily[familyOf(r)], r)
	}
	if len(byFamily[0]) == 0 || len(byFamily[1]) == 0 {
		*f = families{}
		return records
	}
	known := *f
	if retest {
		known = families{}
	}
	if now := connectEach(ctx, o, byFamily, known); now == (families{}) {
		*f = now
	} else {
		*f = families{f[0] || now[0], f[1] || now[1]}
	}
	if f[0] == f[1] {
		return records
	}
	return byFamily[slices.Index(f[:], true)]
}

// connectEach probes each unverified address family and returns all reachable families.
func connectEach(ctx context.Context, o *Options, byFamily [2][]Record, known families) families {
	ctx, cancel := context.WithTimeout(ctx, familyTimeout)
	defer cancel()
	giveUp := time.AfterFunc(familyTimeout, cancel)
	defer giveUp.Stop()
	hurry := sync.OnceFunc(func() { giveUp.Reset(familyDelay) })
	var works [2]atomic.Bool
	var group sync.WaitGroup
	for family, records := range byFamily {
		if known[family] {
			works[family].Store(true)
			hurry()
			continue
		}
		first := int(o.Random(int64(len(records))))
		for i := range min(len(records), familySamples) {
			group.Go(func() {
				if conn, err := o.Dial(ctx, "tcp", records[(first+i)%len(records)].Address.String()); err == nil {
					conn.Close()
					works[family].Store(true)
					hurry()
				}
			})
		}
	}
	group.Wait()
	return families{works[0].Load(), works[1].Load()}
}
