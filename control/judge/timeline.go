package judge

// timeline holds the updated nodes' counts for a route since the first update, in periods of equal length. It
// distinguishes a bad revision, which fails from the start, from a transient disturbance by a client or a
// busy machine.
type timeline struct {
	periods [8]tally
	used    int
	width   int // observations per period
	last    int // observations in the latest period
}

func (t *timeline) add(observed tally) {
	if t.used == 0 || t.last == t.width {
		if t.used == len(t.periods) {
			t.merge()
		}
		t.width = max(t.width, 1)
		t.used++
		t.last = 0
	}
	t.periods[t.used-1].add(observed)
	t.last++
}

// merge halves the resolution by combining adjacent periods.
func (t *timeline) merge() {
	for i := range t.periods {
		if i%2 == 0 {
			t.periods[i/2] = t.periods[i]
		} else {
			t.periods[i/2].add(t.periods[i])
		}
	}
	t.used /= 2
	clear(t.periods[t.used:])
	t.width *= 2
}

// steady reports whether the first and last quarters of the timeline each exceed the reference rate for metric m
// by at least half as much as the whole timeline does.
func (t *timeline) steady(m Metric, reference float64) bool {
	if t.used < 4 {
		return false
	}
	var first, latest, all tally
	quarter := (t.used + 3) / 4
	for i := range t.used {
		all.add(t.periods[i])
		if i < quarter {
			first.add(t.periods[i])
		}
		if i >= t.used-quarter {
			latest.add(t.periods[i])
		}
	}
	enough := reference + (all.rate(m)-reference)/2
	return first.rate(m) >= enough && latest.rate(m) >= enough
}
