package waves

import "time"

// sampleSchedule decides when the nodes are compared: once per interval, and at once after a wave has begun to serve the revision, because what nodes count
// between their update and the next sample is lost. One look runs at a time.
type sampleSchedule struct {
	interval time.Duration
	next     time.Time
	running  bool
}

// expedite makes the next look due. If one is running, it began before the nodes were updated, and the next one follows it without a pause.
func (s *sampleSchedule) expedite() { s.next = time.Time{} }

// due returns when the next look begins, or nil while one is running.
func (s *sampleSchedule) due() <-chan time.Time {
	if s.running {
		return nil
	}
	return time.After(time.Until(s.next))
}

func (s *sampleSchedule) begin() { s.running, s.next = true, time.Now().Add(s.interval) }

func (s *sampleSchedule) end() { s.running = false }
