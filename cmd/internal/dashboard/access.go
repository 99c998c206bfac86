package dashboard

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
)

// cookiePrefix is the prefix of the session cookie's name. The cookie proves that the browser opened the
// printed URL, which keeps out other local users and other sites. The port is appended because cookies are
// shared across ports, so two dashboards would otherwise collide.
const cookiePrefix = "pyservectl-dashboard-"

// Serve serves the dashboard on a loopback port until ctx is done. It prints the URL to out and, if open is set, opens
// it in a browser.
func Serve(ctx context.Context, dialer client.Dialer, port int, open bool, out io.Writer) error {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", fmt.Sprint(port)))
	if err != nil {
		return fmt.Errorf("--port: %w", err)
	}
	own := dialer
	d := New(Options{Connect: func(ctx context.Context) (*client.Conn, func(), error) {
		ctx, cancel := own.WithTimeout(ctx)
		defer cancel()
		c, err := own.Connect(ctx, io.Discard)
		if err != nil {
			return nil, nil, err
		}
		return c, c.Close, nil
	}})
	d.mux.HandleFunc("/live", func(w http.ResponseWriter, r *http.Request) { serveLive(dialer, w, r) })
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	running.Go(func() { d.Run(ctx) })

	key, once := rand.Text(), rand.Text()
	address := fmt.Sprintf("http://%s/?key=", l.Addr())
	fmt.Fprintf(out, "%s\nPress Ctrl-C to stop.\n", address+key)
	if open {
		OpenBrowser(address + once)
	}
	server := &http.Server{
		Handler: requireKey(d, key, once), ReadHeaderTimeout: 10 * time.Second,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	stopped := context.AfterFunc(ctx, func() { server.Close() })
	defer stopped()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// OpenBrowser tries to open url in a browser. On failure, the user can open the printed URL.
func OpenBrowser(url string) {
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

// requireKey wraps next to admit only browsers that have presented the access key. once is a single-use key for
// the URL that launches the browser, because all local users can read the browser's command line.
func requireKey(next http.Handler, key, once string) http.Handler {
	var used atomic.Bool
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setSecurityHeaders(w.Header())
		_, port, _ := net.SplitHostPort(r.Host) // differs from the listen port behind a tunnel
		if given := r.URL.Query().Get("key"); equalKeys(given, key) || equalKeys(given, once) && !used.Swap(true) {
			http.SetCookie(w, &http.Cookie{
				Name: cookiePrefix + port, Value: key, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode,
			})
			// Avoid a redirect: browsers omit SameSite=Strict cookies on a navigation started by another program.
			w.Header().Set("Content-Type", "text/html; charset=utf-8")
			io.WriteString(w, `<!doctype html><meta charset="utf-8"><title>PyServe</title>`+
				`<meta name="color-scheme" content="light dark"><link rel="icon" href="/icon.svg">`+
				`<meta http-equiv="refresh" content="0; url=/"><a href="/">PyServe</a>`)
			return
		}
		cookie, err := r.Cookie(cookiePrefix + port)
		if err != nil || !equalKeys(cookie.Value, key) {
			http.Error(w, "Open the URL printed by pyservectl dashboard.", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func equalKeys(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

// LoopbackOnly rejects requests whose Host header is not a loopback name or address, to prevent DNS rebinding attacks.
func LoopbackOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := (&url.URL{Host: r.Host}).Hostname()
		if ip, _ := netip.ParseAddr(host); !ip.IsLoopback() && !strings.EqualFold(host, "localhost") {
			http.Error(w, "Open this dashboard at 127.0.0.1 or localhost.", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

const loginPage = `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="color-scheme" content="light dark"><title>PyServe</title></head>
<body><h1>PyServe</h1>
<p>This control node is running. To see the dashboard, run <code>pyservectl dashboard</code> with your context.</p>
<p>To serve it here without authentication, start the control node with <code>--dashboard open</code>.</p></body></html>
`

// Login serves a page at "/" that explains how to open the dashboard.
func Login() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setSecurityHeaders(w.Header())
		if r.URL.Path != "/" {
			http.NotFound(w, r)
		} else if allowMethod(w, r) {
			w.Header().Set("Content-Type", "text/html; charset=utf-8")
			io.WriteString(w, loginPage)
		}
	})
}
