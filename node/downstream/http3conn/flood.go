package http3conn

import "time"

// maxIdleFrames is how many frames and streams that carry no request a client may send in a minute.
const maxIdleFrames = 10_000

// flood counts them. Browsers send a PRIORITY_UPDATE frame for each request.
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
