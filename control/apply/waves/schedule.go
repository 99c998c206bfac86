package waves

import "time"

// sampleSchedule decides when to sample the nodes: once per interval, and immediately after a wave starts
// serving the revision, because the comparison excludes requests between an update and the next sample. Only
// one sample is taken at a time.
type sampleSchedule struct {
	interval time.Duration
	next     time.Time
	running  bool
}

// expedite makes the next sample due immediately. A sample that is already in progress may be out of date, so
// the next sample starts as soon as that one finishes.
func (s *sampleSchedule) expedite() { s.next = time.Time{} }

// due returns the channel that signals the next sample, or nil while a sample is in progress.
func (s *sampleSchedule) due() <-chan time.Time {
	if s.running {
		return nil
	}
	return time.After(time.Until(s.next))
}

func (s *sampleSchedule) begin() { s.running, s.next = true, time.Now().Add(s.interval) }

func (s *sampleSchedule) end() { s.running = false }
