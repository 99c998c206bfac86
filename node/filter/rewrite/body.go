package rewrite

import (
	"strings"

	"github.com/pyserve/pyserve/config"
)

// Body returns the body of a fixed response.
func (r *Response) Body(v *Variables) []byte {
	if r.template == nil {
		return r.body
	}
	var out []byte
	for i := range r.template {
		if part := r.template[i : i+1]; part[0].variable == config.NoVariable || r.escape == nil {
			out = part.Append(out, v)
		} else {
			out = append(out, r.escape.Replace(string(part.Append(nil, v)))...)
		}
	}
	return out
}

var (
	htmlEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", `"`, "&#34;", "'", "&#39;")
	// jsonEscapes are also for the other strings of JavaScript: '…' and `…${}`.
	jsonEscapes = strings.NewReplacer(`"`, `\"`, `\`, `\\`, "<", `\u003c`, "'", `\u0027`, "`", `\u0060`, "$", `\u0024`)
)

// escapesFor returns what keeps a value from a client from being read as a part of the body's markup; nil: plain text has none.
func escapesFor(contentType string) *strings.Replacer {
	media, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	switch media = strings.TrimSpace(media); {
	case strings.Contains(media, "html"), strings.HasSuffix(media, "xml"):
		return htmlEscapes
	case strings.HasSuffix(media, "json"), strings.HasSuffix(media, "javascript"):
		return jsonEscapes
	}
	return nil
}
