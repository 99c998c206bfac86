// Package dashboard serves the live web page of "pyservectl dashboard" on loopback. It uses the JSON formats
// of package report.
package dashboard

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
)

//go:embed static
var static embed.FS

const (
	// cookiePrefix is the prefix of the session cookie, which proves that the browser opened the printed
	// URL and so keeps out other local users and other sites. The port is appended because cookies are
	// shared across ports, and a second dashboard would overwrite the first one's cookie.
	cookiePrefix = "pyservectl-dashboard-"
	// updateInterval is the delay between updates. After a slow update, the delay is backoffFactor
	// times its duration, so that an open page does not overload the control node of a large cluster.
	updateInterval = 2 * time.Second
	backoffFactor  = 10
	// applyInterval is the delay between updates of a running apply.
	applyInterval = 250 * time.Millisecond
)

// Serve serves the dashboard on a loopback port until ctx is done. It prints the URL to out and, if
// open is set, opens it in a browser.
func Serve(ctx context.Context, d client.Dialer, port int, open bool, out io.Writer) error {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", fmt.Sprint(port)))
	if err != nil {
		return fmt.Errorf("--port: %w", err)
	}
	key, once := rand.Text(), rand.Text()
	address := fmt.Sprintf("http://%s/?key=", l.Addr())
	fmt.Fprintf(out, "%s\nPress Ctrl-C to stop.\n", address+key)
	if open {
		openBrowser(address + once)
	}
	server := &http.Server{
		Handler: newHandler(d, key, once), ReadHeaderTimeout: 10 * time.Second,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	stopped := context.AfterFunc(ctx, func() { server.Close() })
	defer stopped()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// openBrowser tries to open url in a browser. On failure, the user can open the printed URL.
func openBrowser(url string) {
	program, arguments := "xdg-open", []string{url}
	switch runtime.GOOS {
	case "darwin":
		program = "open"
	case "windows":
		program, arguments = "rundll32", []string{"url.dll,FileProtocolHandler", url}
	}
	if cmd := exec.Command(program, arguments...); cmd.Start() == nil {
		go cmd.Wait() // may not return until the browser exits
	}
}

// newHandler serves the page and its data to browsers that present key. once is a single-use key for
// launching a browser, whose command line all local users can read.
func newHandler(d client.Dialer, key, once string) http.Handler {
	files, err := fs.Sub(static, "static")
	if err != nil {
		panic(err) // the directory is embedded
	}
	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(files))
	mux.HandleFunc("GET /live", func(w http.ResponseWriter, r *http.Request) { sendLive(d, w, r) })
	mux.HandleFunc("GET /changes", func(w http.ResponseWriter, r *http.Request) { sendChanges(d, w, r) })
	var used atomic.Bool
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-store")
		_, port, _ := net.SplitHostPort(r.Host) // differs from the listen port behind a tunnel
		if given := r.URL.Query().Get("key"); equalKeys(given, key) || equalKeys(given, once) && !used.Swap(true) {
			http.SetCookie(w, &http.Cookie{
				Name: cookiePrefix + port, Value: key, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode,
			})
			// Avoid a redirect: browsers omit SameSite=Strict cookies on a navigation started by another
			// program.
			h.Set("Content-Type", "text/html; charset=utf-8")
			fmt.Fprint(w, `<!doctype html><meta charset="utf-8"><title>PyServe</title>`+
				`<link rel="icon" href="/icon.svg">`+
				`<meta http-equiv="refresh" content="0; url=/"><a href="/">PyServe</a>`)
			return
		}
		cookie, err := r.Cookie(cookiePrefix + port)
		if err != nil || !equalKeys(cookie.Value, key) {
			http.Error(w, "Open the URL printed by pyservectl dashboard.", http.StatusForbidden)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

func equalKeys(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

// sendLive sends the state of the cluster as server-sent events until the page is closed.
func sendLive(d client.Dialer, w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	out := http.NewResponseController(w)
	var writing sync.Mutex
	send := func(event string, value any) error {
		data, err := json.Marshal(value)
		if err != nil {
			return err
		}
		writing.Lock()
		defer writing.Unlock()
		if _, err := fmt.Fprintf(w, "event: %s\ndata: %s\n\n", event, data); err != nil {
			return err
		}
		return out.Flush()
	}
	err := d.KeepConnected(r.Context(), warningWriter(func(line string) { _ = send("lost", line) }), func(c *client.Conn) error {
		ctx, end := context.WithCancel(r.Context())
		var group sync.WaitGroup
		defer group.Wait()
		defer end()
		group.Go(func() { followApply(ctx, c, send) })
		live := liveView{dialer: &d, client: c}
		for {
			began := time.Now()
			state, err := live.next(r.Context())
			if err != nil {
				return client.FollowError(err)
			}
			if err := send("state", state); err != nil {
				return nil // the page was closed
			}
			select {
			case <-time.After(max(updateInterval, backoffFactor*time.Since(began))):
			case <-r.Context().Done():
				return nil
			}
		}
	})
	if err != nil {
		_ = send("lost", err.Error())
	}
}

// warningWriter forwards reconnect warnings to the page.
type warningWriter func(line string)

func (l warningWriter) Write(p []byte) (int, error) {
	l(string(p))
	return len(p), nil
}
