package dashboard

import (
	"context"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// fallback records traffic history in this process for control nodes older than 0.3.0, which keep no history.
type fallback struct {
	*traffic.Recorder
	sampled time.Time
}

func newFallback() *fallback { return &fallback{Recorder: traffic.NewRecorder()} }

// sample returns the current traffic rates, sampling the nodes at most once per second. It is not safe for
// concurrent use.
func (f *fallback) sample(ctx context.Context, c *client.Conn) (*operatorv1.GetTrafficResponse, error) {
	if time.Since(f.sampled) >= time.Second {
		m, err := c.ListSamples(ctx, &operatorv1.ListSamplesRequest{Routes: report.SampledRoutes})
		if err != nil {
			return nil, err
		}
		samples := map[string]*fleetv1.Sample{}
		for _, n := range m.GetNodes() {
			if n.GetSample() != nil {
				samples[n.GetNode()] = n.GetSample()
			}
		}
		f.sampled = time.Now()
		f.Record(f.sampled, samples)
	}
	return f.Current(time.Now()), nil
}
