package operatorv1

import (
	"fmt"
	"strings"
)

// Describe returns the URL of a failed assertion, its failure, and what produced the response.
func (r *AssertionResult) Describe() string {
	var from []string
	for _, part := range [][2]string{{"route", r.GetRoute()}, {"backend", r.GetBackend()},
		{"node", r.GetNode()}} {
		if part[1] != "" {
			from = append(from, part[0]+" "+part[1])
		}
	}
	return strings.TrimSuffix(fmt.Sprintf("%s: %s; %s", r.GetUrl(), r.GetFailure(),
		strings.Join(from, ", ")), "; ")
}
