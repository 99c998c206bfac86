// Package fault implements the fault option, which delays or aborts a percentage of a route's requests.
package fault

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Filter implements a route's fault option, which injects delays and aborts.
type Filter struct {
	delay   time.Duration
	status  int // 0 if requests are not aborted
	percent uint32
}

// New compiles the option.
func New(settings *resourcev1.Fault) *Filter {
	return &Filter{delay: settings.GetDelay().AsDuration(), status: int(settings.GetAbort()), percent: settings.GetPercent()}
}

// FilterRequest implements [filter.RequestFilter].
func (f *Filter) FilterRequest(c *filter.Context) *filter.Response {
	if rand.Uint32N(100) >= f.percent {
		return nil
	}
	if f.delay > 0 {
		c.Sleep(f.delay)
	}
	if f.status == 0 {
		return nil
	}
	return c.Reject(f.status, "The request was aborted by fault injection.", nil)
}

// SkipReason implements [filter.Explainer].
func (f *Filter) SkipReason(*filter.Context) string {
	if f.percent < 100 {
		return fmt.Sprintf("it affects a random %d%% of requests", f.percent)
	}
	return ""
}
