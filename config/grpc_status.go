package config

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// grpcStatus returns the number of an error status. The name may have hyphens, as Envoy writes it. 0: there is none with this name.
func grpcStatus(name string) uint32 {
	name = strings.ReplaceAll(strings.ToUpper(name), "-", "_")
	return uint32(max(slices.Index(model.GRPCStatuses[:], name), 0))
}

func lowerCase(names []string) []string {
	lower := make([]string, len(names))
	for i, name := range names {
		lower[i] = strings.ToLower(name)
	}
	return lower
}
