package main

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/websocket"
)

// startDemo starts two HTTP backends and returns a config for them: "/api" balances over both and echoes
// the request as JSON, and "/ws" echoes WebSocket messages.
func (u *up) startDemo() (document []byte, files map[string][]byte, err error) {
	u.demo = true
	var ports [2]int
	for i := range ports {
		if ports[i], err = u.startDemoBackend(fmt.Sprintf("backend-%d", i+1)); err != nil {
			return nil, nil, err
		}
	}
	return demoDocument(ports), nil, nil
}

//go:embed demo.yaml
var demoSource string

// demoDocument returns the embedded config with the backends' ports filled in.
func demoDocument(ports [2]int) []byte {
	return []byte(strings.NewReplacer("port: 3001", fmt.Sprint("port: ", ports[0]), "port: 3002",
		fmt.Sprint("port: ", ports[1])).Replace(demoSource))
}

func (u *up) startDemoBackend(name string) (port int, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, fmt.Errorf("cannot start demo backend: %w", err)
	}
	server := &http.Server{Handler: demoHandler(name), ReadHeaderTimeout: 10 * time.Second}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			u.logger.Error("demo backend failed", "name", name, "error", err)
		}
	}()
	u.undo.Add(func(context.Context) error {
		err := server.Close()
		<-done
		return err
	})
	return l.Addr().(*net.TCPAddr).Port, nil
}

// demoHandler echoes WebSocket messages, and responds to other requests with a description of the request.
func demoHandler(name string) http.Handler {
	// Skip the origin check, because the Origin header holds the node's address, not the backend's.
	upgrader := websocket.Upgrader{CheckOrigin: func(*http.Request) bool { return true }}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if websocket.IsWebSocketUpgrade(r) {
			demoEcho(&upgrader, w, r)
			return
		}
		headers := map[string]string{}
		for name := range r.Header {
			headers[name] = r.Header.Get(name)
		}
		w.Header().Set("Content-Type", "application/json")
		encoder := json.NewEncoder(w)
		encoder.SetIndent("", "  ")
		encoder.Encode(map[string]any{
			"backend": name, "method": r.Method, "path": r.URL.RequestURI(), "host": r.Host, "headers": headers,
		})
	})
}

func demoEcho(upgrader *websocket.Upgrader, w http.ResponseWriter, r *http.Request) {
	conn, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		return // Upgrade has sent an error response
	}
	defer conn.Close()
	conn.SetReadLimit(1 << 20)
	for {
		kind, message, err := conn.ReadMessage()
		if err != nil || conn.WriteMessage(kind, message) != nil {
			return
		}
	}
}

// startDemoTraffic sends about ten requests per second through the nodes, so that the dashboard has something to
// show. It stops when another config is applied, because that config may have real backends.
func (u *up) startDemoTraffic() {
	ctx, cancel := context.WithCancel(context.Background())
	client := &http.Client{Transport: &http.Transport{}, Timeout: 5 * time.Second}
	paths := []string{"/api/users", "/api/orders", "/api/products", "/"}
	revision := u.control.control.Status.Nodes().GetRevision()
	var running sync.WaitGroup
	running.Go(func() {
		defer client.CloseIdleConnections()
		for ctx.Err() == nil && u.control.control.Status.Nodes().GetRevision() == revision {
			address := u.nodes[rand.N(len(u.nodes))].node.ListenAddress()
			// Ignore errors; the dashboard shows them.
			if r, err := http.NewRequestWithContext(ctx, "GET", "http://"+address+paths[rand.N(len(paths))], nil); err == nil {
				r.Header.Set("User-Agent", "pyserve-demo")
				if response, err := client.Do(r); err == nil {
					io.Copy(io.Discard, response.Body)
					response.Body.Close()
				}
			}
			select {
			case <-time.After(rand.N(200 * time.Millisecond)):
			case <-ctx.Done():
			}
		}
	})
	u.undo.Add(func(context.Context) error {
		cancel()
		running.Wait()
		return nil
	})
}
