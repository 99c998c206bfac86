package apply

import (
	"testing"

	"github.com/pyserve/pyserve/config/model"
)

func TestCheckRemovals(t *testing.T) {
	limit := func(percent uint32) model.Guards { return model.Guards{MaxRemovedPercent: &percent} }
	none := model.Guards{}
	for _, test := range []struct {
		removed        int // of 10 routes
		active, next   model.Guards
		warns, refuses bool
	}{
		{5, none, none, false, false},
		{6, none, none, true, false},
		{5, limit(50), none, false, false},
		{6, limit(50), none, true, true},
		{6, none, limit(50), true, true},
		{3, limit(20), limit(90), true, true},
		{3, limit(90), limit(20), true, true},
		{1, limit(0), none, true, true},
		{10, limit(100), none, false, false},
	} {
		message, refuses := checkRemovals(test.removed, 10, test.active, test.next)
		if (message != "") != test.warns || refuses != test.refuses {
			t.Errorf("%+v: got %q, %t", test, message, refuses)
		}
	}
}
