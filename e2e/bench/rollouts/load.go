package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// harmedHeader marks responses from the deliberately broken backends.
const harmedHeader = "X-Harmed"

// backends holds the test backends and their ports.
type backends struct {
	good, missing, slow, closed int
	servers                     []*httptest.Server
}

func startBackends() (*backends, error) {
	b := &backends{}
	b.good = b.start(func(w http.ResponseWriter, r *http.Request) { serve(w, 1) })
	b.slow = b.start(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(harmedHeader, "1")
		serve(w, 3)
	})
	b.missing = b.start(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(harmedHeader, "1")
		w.WriteHeader(http.StatusNotFound)
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.close()
		return nil, err
	}
	b.closed = l.Addr().(*net.TCPAddr).Port
	return b, l.Close()
}

func (b *backends) start(handler http.HandlerFunc) int {
	s := httptest.NewServer(handler)
	b.servers = append(b.servers, s)
	return s.Listener.Addr().(*net.TCPAddr).Port
}

func (b *backends) close() {
	for _, s := range b.servers {
		s.Close()
	}
}

// serve simulates an application: a median latency of 20 ms, a long tail, and occasional errors and 404s.
func serve(w http.ResponseWriter, slower float64) {
	time.Sleep(time.Duration(slower * 20e6 * math.Exp(0.6*rand.NormFloat64())))
	switch n := rand.IntN(1000); {
	case n < 3:
		w.WriteHeader(http.StatusInternalServerError)
	case n < 20:
		w.WriteHeader(http.StatusNotFound)
	default:
		io.WriteString(w, "ok\n")
	}
}

// load sends requests to all nodes. Clients pause for random intervals, so each node's traffic is bursty.
type load struct {
	cancel      context.CancelFunc
	clients     sync.WaitGroup
	all, harmed atomic.Int64
}

// clientsPerNode is the number of clients per node, each with a persistent connection.
const clientsPerNode = 4

func startLoad(addresses []string, rate float64) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{cancel: cancel}
	pause := float64(len(addresses)*clientsPerNode) / rate
	for _, address := range addresses {
		for range clientsPerNode {
			l.clients.Go(func() { l.send(ctx, address, pause) })
		}
	}
	return l
}

func (l *load) send(ctx context.Context, address string, pause float64) {
	client := &http.Client{Transport: &http.Transport{}, Timeout: 30 * time.Second}
	defer client.CloseIdleConnections()
	for {
		if harness.Sleep(ctx, time.Duration(pause*rand.ExpFloat64()*float64(time.Second))) != nil {
			return
		}
		harmed := get(client, fmt.Sprintf("http://%s/route%d", address, rand.IntN(routes)))
		l.all.Add(1)
		if harmed {
			l.harmed.Add(1)
		}
	}
}

// get sends a request and reports whether it failed or reached a broken backend.
func get(client *http.Client, url string) (harmed bool) {
	response, err := client.Get(url)
	if err != nil {
		return true
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return err != nil || response.Header.Get(harmedHeader) != "" || response.StatusCode > http.StatusInternalServerError
}

func (l *load) stop() {
	l.cancel()
	l.clients.Wait()
}
