package report

import (
	"fmt"
	"math"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// shareChange is the JSON form of a change in a route's traffic shares, which range from 0 to 1.
type shareChange struct {
	Route    string         `json:"route"`
	Moved    float64        `json:"moved"`
	Backends []backendShare `json:"backends"`
}

type backendShare struct {
	Address string  `json:"address"`
	Before  float64 `json:"before"`
	After   float64 `json:"after"`
}

func sharesOf(m *operatorv1.ReplayResult) []shareChange {
	changes := []shareChange{}
	for _, route := range m.GetShares() {
		c := shareChange{route.GetRoute(), route.GetMoved(), []backendShare{}}
		for _, b := range route.GetBackends() {
			c.Backends = append(c.Backends, backendShare{b.GetAddress(), b.GetBefore(), b.GetAfter()})
		}
		changes = append(changes, c)
	}
	return changes
}

// printShares lists the routes whose traffic split would change. Unless all is set, it truncates long lists.
func (v *PlanView) printShares(all bool) {
	changes := sharesOf(v.replay)
	total := len(changes) + int(v.replay.GetUnlistedShares())
	if total == 0 {
		return
	}
	fmt.Fprintf(v.out, "traffic shares would change in %s:\n", v.paint.Paint(output.Yellow, output.Count(total, "route")))
	if !all {
		changes = changes[:min(len(changes), maxMovedLines)]
	}
	for _, c := range changes {
		var backends []string
		for i, b := range c.Backends {
			if !all && i == maxExamples {
				backends = append(backends, "…")
				break
			}
			backends = append(backends, fmt.Sprintf("%s %s → %s", output.Printable(b.Address), sharePercent(b.Before), sharePercent(b.After)))
		}
		fmt.Fprintf(v.out, "  %s: %s of its requests would move: %s\n", output.Printable(c.Route), sharePercent(c.Moved), strings.Join(backends, ", "))
	}
	if more := total - len(changes); more > 0 {
		fmt.Fprintf(v.out, "  and %s more\n", output.Thousands(uint64(more)))
	}
}

// sharePercent formats a share with up to two decimals, so that 99.9% is not rounded to 100%.
func sharePercent(share float64) string { return fmt.Sprintf("%g %%", math.Round(share*1e4)/100) }
