package legacy

import "github.com/pyserve/pyserve/config/syntax"

// NotServed is the warning for a key that is ignored unless server.serve_static is enabled.
const NotServed = "has no effect: set server.serve_static: true to publish these files"

// ReadsStatic reports whether the static file setting v should be decoded. It warns if the setting is ignored.
func (r *Decoder) ReadsStatic(v syntax.Value) bool {
	if r.RecordsShape(v, func() syntax.Shape { return syntax.Shape{} }) { // any value is valid while it is ignored
		return false
	}
	if !r.ServeStatic {
		r.Warnf(v, "%s", NotServed)
	}
	return r.ServeStatic
}

// staticKey declares a key of a location that needs server.serve_static.
func staticKey(name, form, doc string, read func(*Decoder, syntax.Value, *Location)) syntax.Key[*Decoder, Location] {
	return syntax.Key[*Decoder, Location]{
		Name: name, Form: form, Doc: "with `server.serve_static`: " + doc,
		Read: func(r *Decoder, v syntax.Value, l *Location) {
			if r.ReadsStatic(v) {
				read(r, v, l)
			}
		},
	}
}

var (
	rootKey = staticKey("root", "text", "the document root; uploaded with the config",
		func(r *Decoder, v syntax.Value, l *Location) { l.Root.Take(v, r.AsFilePath("a directory")) })
	indexFileKey = staticKey("index_file", "text", "the fallback file in `root`, served for paths that match no file",
		func(r *Decoder, v syntax.Value, l *Location) {
			l.IndexFile.Take(v, r.AsText(`a file name such as "index.html"`))
		})
	spaFallbackKey = staticKey("spa_fallback", "true or false, also as text", "makes `index.html` the default `index_file`",
		func(r *Decoder, v syntax.Value, l *Location) { l.SPAFallback.Take(v, r.Bool) })
	excludePatternsKey = staticKey("exclude_patterns", "list of text", "path prefixes that get 404 instead of `index_file`",
		func(r *Decoder, v syntax.Value, l *Location) {
			r.List(v, `a list such as ["/api/"]`, func(item syntax.Value) {
				if prefix, ok := r.Text(item, `a path such as "/api/"`); ok {
					l.ExcludePatterns = append(l.ExcludePatterns, prefix)
				}
			})
		})
)

// ServesFiles reports whether the location responds with files.
func (l *Location) ServesFiles() bool {
	return (l.Root.IsSet() || l.SPAFallback.Value) && !l.ProxyPass.IsSet() && !l.Return.IsSet()
}
