package errorpage

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"regexp"
	"slices"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Default returns the proxy's standard error body, in the media type that the client prefers.
func Default(accept string, status int, message, requestID string) (mediaType string, body []byte) {
	mediaType = preferred(accept, defaultTypes[0])
	return mediaType, defaultBody(mediaType, status, message, requestID)
}

// AddLinks adds links to an error body. A JSON object gets only the first one, as login_url.
func AddLinks(mediaType string, body []byte, links []filter.Link) []byte {
	if len(links) == 0 {
		return body
	}

	var text []byte
	at := len(body)
	switch mediaType {
	case "text/html":
		for _, link := range links {
			text = fmt.Appendf(text, `<p><a href="%s">%s</a></p>`, html.EscapeString(link.URL), html.EscapeString(link.Text))
		}
		if end := bodyEnd.FindIndex(body); end != nil {
			at = end[0]
		}
	case "application/json":
		var members map[string]json.RawMessage
		if json.Unmarshal(body, &members) != nil || members == nil || members["login_url"] != nil {
			return body
		}
		if len(members) > 0 {
			text = append(text, ',')
		}
		text = fmt.Appendf(text, `"login_url":%q`, links[0].URL) // a URL is printable ASCII
		at = bytes.LastIndexByte(body, '}')
	default:
		if !bytes.HasSuffix(body, []byte("\n")) {
			text = append(text, '\n')
		}
		for _, link := range links {
			text = fmt.Appendf(text, "%s: %s\n", link.Text, link.URL)
		}
	}
	return slices.Concat(body[:at], text, body[at:])
}

var bodyEnd = regexp.MustCompile(`(?i)</body\s*>`)

func defaultBody(kind string, status int, message, id string) []byte {
	switch kind {
	case "application/json":
		body, err := json.Marshal(struct {
			Status    int    `json:"status"`
			Error     string `json:"error"`
			RequestID string `json:"request_id"`
		}{status, message, id})
		if err != nil {
			panic(fmt.Sprintf("marshal error response: %v", err)) // strings and a number always marshal
		}
		return append(body, '\n')
	case "text/html":
		title := fmt.Sprintf("%d %s", status, http.StatusText(status))
		return fmt.Appendf(nil, "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>%s</title></head>\n"+
			"<body><h1>%s</h1><p>%s</p><p><small>Request %s</small></p></body></html>\n",
			title, title, html.EscapeString(message), html.EscapeString(id))
	default:
		return fmt.Appendf(nil, "%s (request %s)\n", message, id)
	}
}

// FilterResponse replaces the body of an error response with the custom page for its status, unless the client prefers
// another media type.
func (s *Set) FilterResponse(c *filter.Context, r *filter.Response) error {
	if r.Status < http.StatusBadRequest || !s.replaces(c, r) {
		return nil
	}
	page := s.For(r.Status)
	if page == nil || preferred(Accept(c.Request), page.Type) != page.Type {
		return nil
	}
	r.Header.DelFunc(describesBody)
	r.Header.AddContentType(page.Type)
	r.Streamed, r.Body = false, page.Append(nil, r.Status, string(c.Client.RequestID))
	r.Body = AddLinks(page.Type, r.Body, r.Links)
	return nil
}

func (s *Set) replaces(c *filter.Context, r *filter.Response) bool {
	switch r.Kind {
	case filter.Error:
		return !c.Call
	case filter.Content:
		return !r.Streamed && len(r.Body) == 0
	case filter.Proxied:
		// Keep API error bodies: scripts accept every media type and need the error details.
		mediaType, _ := r.Header.Get("content-type")
		mediaType, _, _ = bytes.Cut(mediaType, []byte(";"))
		mediaType = bytes.TrimSpace(mediaType)
		return s.Backend && !c.Call && !c.Target.Upgrade &&
			(len(mediaType) == 0 || http1.EqualFold(mediaType, "text/html") || http1.EqualFold(mediaType, "text/plain"))
	}
	return false
}

// describesBody reports whether a header must be dropped with the replaced body. This includes
// Content-Security-Policy, which could block the page's styles, and Date, which the proxy sets itself.
func describesBody(name []byte) bool {
	const prefix = "content-"
	return len(name) > len(prefix) && http1.EqualFold(name[:len(prefix)], prefix) ||
		slices.ContainsFunc([]string{"etag", "last-modified", "accept-ranges", "digest", "repr-digest", "date"},
			func(other string) bool { return http1.EqualFold(name, other) })
}
