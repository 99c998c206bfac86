package node

import (
	"time"

	"github.com/pyserve/pyserve/node/filter/ratelimit"
)

// cleanInterval is the time between two removals.
const cleanInterval = 10 * time.Second

// clean frees the memory of idle rate limits and old samples, and tries again to start HTTP/3, until the node's lifetime ends.
func (n *Node) clean() {
	tick := time.NewTicker(cleanInterval)
	defer tick.Stop()
	for {
		select {
		case <-n.lifetime.Done():
			return
		case now := <-tick.C:
			n.tidySample(now)
			n.retryHTTP3()
			if g := n.live.Load(); g != nil {
				for _, r := range g.rateLimited {
					r.RateLimit().Tidy(ratelimit.Clock(now))
				}
			}
		}
	}
}
