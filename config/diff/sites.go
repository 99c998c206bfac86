package diff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/config/visible"
)

// Limits on the files listed per site and change type.
const (
	maxListedFiles  = 100
	maxSummaryFiles = 10 // see SummarizeFiles
)

// AddFiles appends each route's file changes to the result of [Resources]. manifest returns nil for an
// unavailable site.
func AddFiles(changes []Change, new *model.Resources, manifest func(site.ID) *site.Manifest) {
	described := map[[2]site.ID][]string{}
	for i := range changes {
		c := &changes[i]
		route := new.Routes[c.Name]
		if c.Kind != model.KindRoute || c.Action == Removed || route.GetFiles() == nil {
			continue
		}
		from := model.SitesOf(c.previous)
		for slot, to := range model.SitesOf(route) {
			pair := [2]site.ID{from[slot], to}
			if to == "" || to == from[slot] || slot > 0 && to == model.SitesOf(route)[0] {
				continue
			}
			if described[pair] == nil {
				a := &site.Manifest{}
				if from[slot] != "" {
					a = manifest(from[slot])
				}
				described[pair] = fileDetails(a, manifest(to))
			}
			c.Details = append(c.Details, described[pair]...)
		}
	}
}

func fileDetails(a, b *site.Manifest) []string {
	if a == nil || b == nil {
		return []string{"files: cannot list the changes, because a site is no longer stored"}
	}
	old := make(map[string]site.Sum, len(a.Files))
	for _, f := range a.Files {
		old[f.Path] = f.Sum
	}
	var added, changed, removed []string
	for _, f := range b.Files {
		if sum, ok := old[f.Path]; !ok {
			added = append(added, f.Path)
		} else if sum != f.Sum {
			changed = append(changed, f.Path)
		}
		delete(old, f.Path)
	}
	for _, f := range a.Files {
		if _, ok := old[f.Path]; ok {
			removed = append(removed, f.Path)
		}
	}
	summary := fmt.Sprintf("files: %d added, %d changed, %d removed", len(added), len(changed), len(removed))
	return slices.Concat([]string{summary}, listFiles("+", added), listFiles("~", changed), listFiles("-", removed))
}

// SummarizeFiles returns the details of a change without long lists of added, changed or removed files. The
// line that counts the files remains.
func SummarizeFiles(details []string) []string {
	var kept []string
	for len(details) > 0 {
		n := fileListLen(details)
		if n <= maxSummaryFiles {
			n = max(n, 1)
			kept = append(kept, details[:n]...)
		}
		details = details[n:]
	}
	return kept
}

// fileListLen returns the number of lines at the start of details that one call of listFiles produced.
func fileListLen(details []string) int {
	n := 0
	for _, sign := range []string{"+", "~", "-"} {
		for n < len(details) && strings.HasPrefix(details[n], "files: "+sign+" ") {
			n++
		}
		if n > 0 {
			break
		}
	}
	return n
}

func listFiles(sign string, paths []string) (lines []string) {
	for i, path := range paths {
		if i == maxListedFiles {
			return append(lines, fmt.Sprintf("files: %s and %d more", sign, len(paths)-i))
		}
		lines = append(lines, "files: "+sign+" "+visible.Text(path))
	}
	return lines
}
