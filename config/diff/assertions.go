package diff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// assertions holds the assertions for one URL.
type assertions struct{ all []*fleetv1.Assertion }

func assertionsByURL(r *model.Resources) map[string]*assertions {
	byURL := map[string]*assertions{}
	for _, a := range r.Assertions {
		if byURL[a.GetUrl()] == nil {
			byURL[a.GetUrl()] = &assertions{}
		}
		byURL[a.GetUrl()].all = append(byURL[a.GetUrl()].all, a)
	}
	return byURL
}

func assertionDetails(a, b *assertions) []string {
	switch {
	case a == nil:
		return []string{b.describe()}
	case slices.EqualFunc(a.all, b.all, model.EqualAssertions):
		return nil
	case a.describe() == b.describe():
		return []string{"the value of a secret header changed"}
	}
	return []string{a.describe() + " → " + b.describe()}
}

// describe omits the values of secret headers.
func (s *assertions) describe() string {
	var lines []string
	for _, a := range s.all {
		line := "status " + model.FormatExpectedStatus(a)
		if a.GetContains() != "" {
			line += ", contains " + visible.Quote(a.GetContains())
		}
		for _, h := range a.GetResponseHeaders() {
			line += fmt.Sprintf(", %s %s", h.GetName(), visible.Quote(h.GetValue()))
		}
		for _, h := range a.GetHeaders() {
			line += ", sending " + h.GetName()
			if !h.GetSecret() {
				line += " " + visible.Quote(h.GetValue())
			}
		}
		if a.GetClient() != "" {
			line += ", from " + a.GetClient()
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "; ")
}
