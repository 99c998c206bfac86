package proxy_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
)

func TestManyFailuresAreLoggedInFewLines(t *testing.T) {
	for name, c := range map[string]struct {
		site Site
		want []string
	}{
		"no backend":    {RootSite(), []string{"status=503", `sentence="No backend is healthy`}},
		"refused":       {RootSite(ClosedPort(t)), []string{"status=502", "backend=127.0.0.1:", "error=", "refused"}},
		"no such route": {To("/other", 1), nil}, // client failures are not logged at Info or above
	} {
		t.Run(name, func(t *testing.T) {
			var log nodetest.Journal
			p := StartWith(t, Settings{Options: proxy.Options{Logger: log.Logger()}}, c.site)
			var all sync.WaitGroup
			for range 10 {
				all.Go(func() {
					w := Connect(t, p)
					defer w.Close()
					for range 10 {
						w.Send(RawGet("/"))
						if _, _, err := w.ReadResponse("GET"); err != nil {
							t.Error(err)
						}
					}
				})
			}
			all.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := p.Server.Drain(ctx); err != nil {
				t.Error(err)
			}
			if c.want == nil {
				if lines := log.Lines(""); len(lines) != 0 {
					t.Errorf("unexpected log lines: %q", lines)
				}
				return
			}
			first := log.Lines(`"request failed"`)
			if len(log.Lines("<nil>")) > 0 || len(first) == 0 || len(log.Lines("")) >= 100 || len(first)+log.Withheld(t) != 100 {
				t.Fatalf("the log lines do not account for 100 failures, or are too many: %q", log.Lines(""))
			}
			for _, words := range append(c.want, "level=WARN", "route=/", "class=upstream_before_bytes") {
				if !strings.Contains(first[0], words) {
					t.Errorf("%q is missing in %q", words, first[0])
				}
			}
		})
	}
}
