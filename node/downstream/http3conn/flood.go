package http3conn

import "time"

// maxIdleFrames limits the non-request frames and streams that a client may send per minute.
const maxIdleFrames = 10_000

// flood detects frame floods by enforcing maxIdleFrames. Browsers send only one PRIORITY_UPDATE frame per
// request.
type flood struct {
	count int
	since time.Time
}

func (f *flood) add() error {
	if f.count++; f.count <= maxIdleFrames {
		return nil
	}
	if now := time.Now(); now.Sub(f.since) > time.Minute {
		f.count, f.since = 0, now
		return nil
	}
	return &connError{codeExcessiveLoad, "too many frames without a request"}
}
