// Package web serves a control node's unauthenticated web page: either a read-only view of the nodes, routes
// and backends, or instructions for opening pyservectl's live dashboard. Neither page uses scripts or
// external resources.
package web

import (
	"bytes"
	_ "embed"
	"html/template"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

//go:embed page.html
var pageSource string

// maxRows is the maximum number of rows per table. pyservectl lists all rows.
const maxRows = 500

// page is the template data.
type page struct {
	Status       *operatorv1.GetStatusResponse
	Partial      bool // set on a follower, which sees only its own nodes
	Routes       []*operatorv1.RouteSummary
	Backends     []*operatorv1.BackendSummary
	MoreRoutes   int
	MoreBackends int

	Certificates     []*operatorv1.CertificateSummary
	MoreCertificates int
	Now              time.Time
}

// Handler serves the dashboard at "/". c must be started.
func Handler(c *control.Control, logger *slog.Logger) http.Handler {
	view := template.Must(template.New("page").Funcs(template.FuncMap{
		"short":   func(digest string) string { return digest[:min(len(digest), 12)] },
		"shorten": shorten,
		"age":     func(now, since time.Time) string { return now.Sub(since).Round(time.Second).String() },
	}).Parse(pageSource))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !accepts(w, r) {
			return
		}
		var out bytes.Buffer
		p, err := newPage(c)
		if err == nil {
			err = view.Execute(&out, p)
		}
		if err != nil {
			logger.Error("cannot render the dashboard", "error", err)
			http.Error(w, "the dashboard cannot be rendered; see the control node's log", http.StatusInternalServerError)
			return
		}
		setHeader(w.Header())
		io.WriteString(w, visible.Text(out.String()))
	})
}

// longestName is the display limit for route and backend names, in characters. Two such columns leave room
// for the rest in a 1280-pixel window.
const longestName = 40

// shorten elides the middle of a long name. The end is often the distinguishing part, such as a port.
func shorten(name string) string {
	all := []rune(name)
	if len(all) <= longestName {
		return name
	}
	return string(all[:longestName/2]) + "…" + string(all[len(all)-longestName/2+1:])
}

const loginPage = `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="color-scheme" content="light dark"><title>PyServe</title></head>
<body><h1>PyServe</h1>
<p>This control node is running. To see the dashboard, run <code>pyservectl dashboard</code> with your context.</p>
<p>To show a status page here without authentication, start the control node with <code>--dashboard open</code>.</p></body></html>
`

// Login serves a page at "/" that explains how to open the dashboard.
func Login() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if accepts(w, r) {
			setHeader(w.Header())
			io.WriteString(w, loginPage)
		}
	})
}

// accepts reports whether r requests the page. If not, it writes an error response.
func accepts(w http.ResponseWriter, r *http.Request) bool {
	switch {
	case r.URL.Path != "/":
		http.NotFound(w, r)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "the dashboard is read-only", http.StatusMethodNotAllowed)
	default:
		return true
	}
	return false
}

func setHeader(h http.Header) {
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'")
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
}

func newPage(c *control.Control) (*page, error) {
	p := &page{Status: c.Status.Nodes(), Partial: c.Leadership.IsFollower(), Now: time.Now()}
	var err error
	if p.Routes, err = c.Revisions.Routes(); err != nil {
		return nil, err
	}
	if p.Backends, err = c.Backends.List(); err != nil {
		return nil, err
	}
	if n := len(p.Routes) - maxRows; n > 0 {
		p.Routes, p.MoreRoutes = p.Routes[:maxRows], n
	}
	if n := len(p.Backends) - maxRows; n > 0 {
		p.Backends, p.MoreBackends = p.Backends[:maxRows], n
	}
	p.Certificates = c.Certificates.List()
	if n := len(p.Certificates) - maxRows; n > 0 {
		p.Certificates, p.MoreCertificates = p.Certificates[:maxRows], n
	}
	return p, nil
}
