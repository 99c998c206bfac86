package tunnel

import "time"

// State is the state another process needs to resume a tunnel. It is exchanged between versions, so fields
// may be added but not changed.
type State struct {
	Idle      time.Duration  `json:"idle"`  // idle timeout; negative disables it
	Quiet     time.Duration  `json:"quiet"` // time since the last transfer
	ToBackend DirectionState `json:"to_backend"`
	ToClient  DirectionState `json:"to_client"`
}

// DirectionState is the part of State for one direction.
type DirectionState struct {
	Pending []byte     `json:"pending,omitempty"` // read but not yet written
	Ended   bool       `json:"ended,omitempty"`   // the source's EOF was forwarded
	Frame   FrameState `json:"frame"`
}

// FrameState is the position within a WebSocket frame.
type FrameState struct {
	Stage  uint8  `json:"stage,omitempty"`
	First  byte   `json:"first,omitempty"`
	Left   uint64 `json:"left,omitempty"`
	Length uint64 `json:"length,omitempty"`
}

func (f *frameTracker) state() FrameState {
	return FrameState{Stage: uint8(f.stage), First: f.first, Left: f.left, Length: f.length}
}

func (f *frameTracker) restore(s FrameState) {
	f.stage, f.first, f.left, f.length = stage(s.Stage), s.First, s.Left, s.Length
}

// Suspended is a tunnel paused for handover to another process. Neither peer notices, because the kernel
// keeps the connections open and buffers incoming data.
type Suspended struct {
	Owner     any
	WebSocket bool
	Totals    Totals
	State     State
	// Client and Backend are the socket descriptors. They are valid until Resume or Release.
	Client, Backend int

	live interface {
		resume()
		release()
	}
}

// Resume continues the tunnel in this process.
func (s Suspended) Resume() { s.live.resume() }

// Release finishes the tunnel with ErrPassedOn once another process has received it. The connections remain
// open.
func (s Suspended) Release() { s.live.release() }

// HandOver offers each new tunnel to another process before the tunnel starts. successor must send the descriptors
// before returning, or return false to start the tunnel in this process. TLS tunnels always start in this
// process. A nil successor stops the handover.
func (s *Set) HandOver(successor func(Suspended) bool) {
	s.starts.Lock()
	defer s.starts.Unlock()
	s.successor = successor
}
