package bundle

import (
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Sites returns the uploaded sites that the routes serve. It skips routes that this version cannot decode.
func (b *Bundle) Sites() (ids []site.ID) {
	if _, used := b.Section(model.KindOption).Find("files"); !used {
		return nil
	}
	var pace Pace
	routes, route := b.Section(model.KindRoute), &resourcev1.Route{}
	for i := range routes.Len() {
		if pace.Step(); routes.At(i).Decode(route) == nil {
			ids = model.AppendSites(ids, route)
		}
	}
	return ids
}
