package upstream

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/upstream/outlier"
)

func TestClientsStayWithEjectedBackendsThatAreStillUsed(t *testing.T) {
	p, backends := poolOf(t, 1, 1, 1, 0)
	d := outlier.New()
	var ids []outlier.ID
	for _, b := range backends {
		ids = append(ids, outlier.ID(b.Identity()))
	}
	d.Update(outlier.Policy{Consecutive: 1, BaseEjection: time.Hour, MaxEjection: time.Hour, MaxEjectionPercent: 100}, ids)
	p.DetectOutliers(d, 50, func(*Backend) {})
	eject := func(b *Backend) { p.Observe(b, outlier.ErrorResponse) }

	eject(backends[0])
	eject(backends[3])
	if p.AcceptsReturning(backends[0]) || !p.AcceptsReturning(backends[1]) || p.AcceptsReturning(backends[3]) {
		t.Error("one of three is ejected, and one of weight 0: want the other two alone")
	}
	eject(backends[1])
	for i, b := range backends {
		if !p.AcceptsReturning(b) {
			t.Errorf("a third would be left, so ejections do not count: backend %d does not take its clients", i)
		}
	}
}
