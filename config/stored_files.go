package config

import (
	"bytes"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// StoredFiles recovers the files of a document from the resources that were made of it: certificates, keys, authorities and
// [Secrets], by the names that the document uses; use [IsStored] to look for one. The document yields the same resources again with these files. A
// document with errors has none.
func StoredFiles(document []byte, made *model.Resources) map[string][]byte {
	if made == nil {
		return nil
	}
	stored, routes := storedFiles{}, model.RoutesByKey(made.Routes) // by key, because another version may have chosen other names
	parseNames(document, func(names *model.Resources) bool { return stored.addAll(names, made, routes) })
	if len(stored) == 0 {
		return nil
	}
	return stored
}

// IsStored reports whether stored, the result of [StoredFiles], has a file of that name.
func IsStored(stored map[string][]byte, name string) bool {
	return stored[name] != nil || stored[fileMarker+name] != nil
}

// parseNames parses a document without its files: the resources have the names of the files in place of their contents. If
// use returns false, the document is parsed again as earlier versions did.
func parseNames(document []byte, use func(names *model.Resources) bool) {
	for _, tolerate := range [][]Tolerance{{AllowEmpty, syntax.NamesOnly}, {AcceptedBefore, syntax.NamesOnly}} {
		names, _ := Parse(document, func(string) ([]byte, error) { return nil, ErrStored }, tolerate...)
		if names != nil && use(names) {
			return
		}
	}
}

// addAll adds the files of all routes. It reports whether made has all routes of names: an earlier version may have
// read the paths differently.
func (f storedFiles) addAll(names, made *model.Resources, routes map[string]*resourcev1.Route) bool {
	for name, c := range names.Certificates {
		f.add(c.GetChainPem(), made.Certificates[name].GetChainPem())
		f.add(c.GetKeyPem(), made.Certificates[name].GetKeyPem())
	}
	for _, file := range []struct{ name, sum []byte }{
		{names.DNS.GetRfc2136().GetSecretSha256(), made.DNS.GetRfc2136().GetSecretSha256()},
		{names.ACME.GetDns().GetRfc2136().GetSecretSha256(), made.ACME.GetDns().GetRfc2136().GetSecretSha256()},
		{names.ACME.GetEab().GetHmacSha256(), made.ACME.GetEab().GetHmacSha256()},
		{names.ACME.GetFallbackEab().GetHmacSha256(), made.ACME.GetFallbackEab().GetHmacSha256()},
	} {
		f.add(file.name, made.ControlSecret(file.sum))
	}
	f.add(names.Listener.GetClientAuth().GetCaPem(), made.Listener.GetClientAuth().GetCaPem())
	f.add(names.ACME.GetCaPem(), made.ACME.GetCaPem())
	f.add(names.ACME.GetFallbackCaPem(), made.ACME.GetFallbackCaPem())
	f.add(names.Listener.GetTracing().GetCaPem(), made.Listener.GetTracing().GetCaPem())
	eachTracingSecret(names.Listener.GetTracing(), made.Listener.GetTracing(), func(text, name string) { f[fileMarker+name] = []byte(text) })
	f.addPages(names.Listener.GetErrorPages(), made.Listener.GetErrorPages(), made)
	all := true
	for _, route := range names.Routes {
		same, ok := routes[model.RouteKey(route)]
		all = all && ok
		a, b := names.AnyPool(route).GetTls(), made.AnyPool(same).GetTls()
		f.add(a.GetCaPem(), b.GetCaPem())
		f.add(a.GetChainPem(), b.GetChainPem())
		f.add(a.GetKeyPem(), b.GetKeyPem())
		f.addNodeFiles(route, same, made)
		f.addPages(route.GetErrorPages().GetPages(), same.GetErrorPages().GetPages(), made)
		eachSecret(route, same, func(_, name, content string) {
			if name = fileMarker + name; len(content) > len(f[name]) { // a header's value lacks the spaces around it, which a body has
				f[name] = []byte(content)
			}
		})
	}
	return all
}

// addPages adds the files of error pages. named has their names in place of the texts.
func (f storedFiles) addPages(named, same []*resourcev1.ErrorPage, made *model.Resources) {
	for i, page := range same {
		if i < len(named) && isFileMarker(named[i].GetText()) {
			f[named[i].GetText()] = made.Texts[page.GetText()].GetContent()
		}
	}
}

// addNodeFiles adds the files of a route that nodes have as resources of their own.
func (f storedFiles) addNodeFiles(named, same *resourcev1.Route, made *model.Resources) {
	contents := model.FilesOf(same)
	for i, name := range model.FilesOf(named) {
		if contents != nil && name != contents[i] { // else the document itself has the content
			f.add([]byte(name), made.Files[contents[i]])
		}
	}
}

type storedFiles map[string][]byte

// add appends content to a file. A file may contain both a certificate and its key.
func (f storedFiles) add(name, content []byte) {
	if len(name) > 0 && len(content) > 0 && !bytes.Contains(f[string(name)], content) {
		f[string(name)] = append(f[string(name)], content...)
	}
}
