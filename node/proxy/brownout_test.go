package proxy_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy/retry"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// flakyBackend starts a backend that responds with 503 to one in oneIn requests, starting with the first, and to none if oneIn is
// 0. It adds its requests to received.
func flakyBackend(t *testing.T, oneIn int, received *atomic.Int64) uint32 {
	var own atomic.Int64
	return nodetest.NewRawBackend(t, func(c net.Conn) {
		for r := bufio.NewReader(c); ; {
			if _, err := nodetest.ReadHead(r); err != nil {
				return
			}
			received.Add(1)
			status := "200 OK"
			if n := own.Add(1) - 1; oneIn > 0 && n%int64(oneIn) == 0 {
				status = "503 Service Unavailable"
			}
			if _, err := io.WriteString(c, "HTTP/1.1 "+status+"\r\nContent-Length: 0\r\n\r\n"); err != nil {
				return
			}
		}
	}).Port()
}

// brownOut sends requests one after the other. It returns how many of them failed, and how many retries the backends received. All
// requests belong to one window of the retry budget.
func brownOut(t *testing.T, r *resourcev1.Retries, requests int, oneIn ...int) (failed, extra int) {
	t.Helper()
	var received atomic.Int64
	var ports []uint32
	for _, n := range oneIn {
		ports = append(ports, flakyBackend(t, n, &received))
	}
	s := RootSite(ports...)
	if r != nil {
		s = again(r, s)
	}
	p := Start(t, s)
	if route, _, _ := p.Table.Routes.Lookup(nil, []byte("/"), nil); r != nil {
		route.SetRetries(retry.New(r, 2000*time.Hour))
	}
	w := Connect(t, p)
	for range requests {
		w.Send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		res, err := http.ReadResponse(w.In, nil)
		if err != nil {
			t.Fatal(err)
		}
		if res.StatusCode != 200 {
			failed++
		}
	}
	return failed, int(received.Load()) - requests
}

func budgeted(percent uint32) *resourcev1.Retries {
	return &resourcev1.Retries{Attempts: 2, BudgetPercent: percent}
}

// outages are failures that retries can hide, or that retries could make worse.
var outages = []struct {
	name   string
	oneIn  []int // for each backend, see flakyBackend
	plain  int   // failures in 1000 requests without retries
	saved  bool  // no request fails if retries are unlimited
	beyond bool  // the budget is too small to retry all failures
}{
	{"two of four backends return 503 half of the time", []int{2, 2, 0, 0}, 250, true, true},
	{"one of four backends returns 503 half of the time", []int{2, 0, 0, 0}, 125, true, false},
	{"all four backends return 503", []int{1, 1, 1, 1}, 1000, false, true},
}

func TestRetryBudgetLimitsTheLoadOfAnOutage(t *testing.T) {
	const requests = 1000
	for _, o := range outages {
		t.Run(o.name, func(t *testing.T) {
			report := func(how string, failed, extra int) {
				t.Logf("%-18s %5.1f %% of the requests fail, retries add %5.1f %% to the load",
					how, float64(failed)*100/requests, float64(extra)*100/requests)
			}
			failed, extra := brownOut(t, nil, requests, o.oneIn...)
			report("no retries:", failed, extra)
			if failed != o.plain || extra != 0 {
				t.Errorf("without retries: %d requests failed and %d were sent again, want %d and 0", failed, extra, o.plain)
			}
			failed, extra = brownOut(t, budgeted(1000), requests, o.oneIn...)
			report("unlimited retries:", failed, extra)
			if o.saved && failed != 0 || !o.saved && (failed != requests || extra != 2*requests) {
				t.Errorf("with unlimited retries: %d requests failed and %d were sent again", failed, extra)
			}
			const allowed = requests*20/100 + retry.FreeRetries
			failed, extra = brownOut(t, budgeted(20), requests, o.oneIn...)
			report("a budget of 20 %:", failed, extra)
			if extra > allowed || o.beyond && extra < allowed-1 {
				t.Errorf("with a budget: %d requests were sent again, the budget allows %d", extra, allowed)
			}
			if failed < o.plain-extra || o.saved && failed >= o.plain || !o.beyond && failed != 0 {
				t.Errorf("with a budget: %d requests failed, %d fail without retries", failed, o.plain)
			}
		})
	}
}
