package model

import (
	"slices"

	"github.com/pyserve/pyserve/config/site"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// SnapshotNote explains why a route does not serve the current content of its directory.
const SnapshotNote = "files.dir is a snapshot taken by the last apply: apply or reload to publish changes, or use files.node_dir"

// SitesOf returns the uploaded sites of a route: files.dir and the Python server's static_dir. An element is
// empty if the corresponding setting is unset.
func SitesOf(route *resourcev1.Route) [2]site.ID {
	return [2]site.ID{site.ID(route.GetFiles().GetSite()), site.ID(route.GetFiles().GetStaticSite())}
}

// AppendSites appends a route's sites to ids, skipping duplicates.
func AppendSites(ids []site.ID, route *resourcev1.Route) []site.ID {
	for _, id := range SitesOf(route) {
		if id != "" && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}
