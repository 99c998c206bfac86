package caddy

import (
	"cmp"
	"net/http"
	"path"
	"strings"

	"github.com/pyserve/pyserve/config/convert/model"
)

// singlePageIndex returns the fallback of "try_files {path} [{path}/] /INDEX", or "" for "try_files {path}". ok is false for
// other forms.
func singlePageIndex(s *step) (index string, ok bool) {
	if len(s.Block) > 0 || !model.OneOf(shorthands.Replace(s.Arg(0)), "{path} {uri}") {
		return "", false
	}
	for i, name := range s.Args[1:] {
		switch name = shorthands.Replace(name); {
		case model.OneOf(name, "{path}/ {path}/index.html {uri}/ =404"):
		case i == len(s.Args)-2 && !strings.Contains(name, "{"):
			index = strings.TrimPrefix(name, "/")
			return index, new(model.Files).SetIndex(index)
		default:
			return "", false
		}
	}
	return "", true
}

// mayFollowTryFiles reports whether s can be converted when it follows try_files. After try_files, the request
// path depends on which files exist.
func mayFollowTryFiles(s *step) bool {
	return s.matcher == nil && model.OneOf(s.Name, "file_server encode route root")
}

// fileServer converts file_server with the preceding root and try_files.
func (r *reader) fileServer(s *step, req request) []model.Rule {
	files := &model.Files{Dir: req.root}
	ok := true
	for _, d := range s.Block {
		switch d.Name {
		case "root":
			files.Dir = d.Arg(0)
		case "index":
			ok = ok && files.SetIndex(d.Arg(0))
		case "precompressed":
		case "hide":
			return []model.Rule{r.Close(d.Source, "hide is not converted: remove those files from the directory")}
		default:
			r.Listf(d.Source, "file_server: %s is not converted", d.Name)
		}
	}
	if s.Has("browse") {
		r.Listf(s.Source, "file_server: directory listings are not supported")
	}
	if req.tried != nil {
		if index, _ := singlePageIndex(req.tried); index != "" {
			files.SPA = files.SetIndex(index)
		}
	}
	if !ok || req.lost != nil || strings.Contains(files.Dir, "{") {
		r.Listf(s.Source, "this form of file_server is not converted: set files on the route")
		return []model.Rule{{At: s.Source, Do: model.Status(http.StatusNotImplemented)}}
	}
	files.Dir = path.Clean(cmp.Or(files.Dir, "."))
	return []model.Rule{{At: s.Source, Do: &model.Action{Files: files, Options: model.Options{Rewrite: req.path.Rewrite()}}}}
}
