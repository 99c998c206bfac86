package apply

import (
	"errors"
	"fmt"
	"strings"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// ErrUnknownRoute is returned for a route that is not in the active config.
var ErrUnknownRoute = errors.New("is not in the active config")

// Policies describes the options of an active route, with secrets redacted. It omits the options of a split's
// parts.
func (r *Revisions) Policies(name string) (lines []string, err error) {
	decoded, err := r.decode(r.store.Active())
	if err != nil {
		return nil, err
	}
	resources := decoded.resources
	route := resources.Routes[name]
	if route == nil {
		return nil, fmt.Errorf("route %.200q %w", name, ErrUnknownRoute)
	}
	lines = model.PoliciesOf(route, resources.AnyPool(route))
	// Add the request_headers, health_check and tls options. PoliciesOf omits them because pyservectl explain
	// shows their effect instead.
	alone := *resources
	alone.Secrets = decoded.state.Resources(decoded.state.Owner(name)).Secrets
	alone.Routes = map[string]*resourcev1.Route{name: route}
	for _, change := range diff.Resources(nil, &alone) {
		for _, line := range change.Details {
			key, _, _ := strings.Cut(line, ": ")
			if change.Kind == model.KindRoute && (key == "request_headers" || key == "health_check" || key == "tls") {
				lines = append(lines, line)
			}
		}
	}
	for i, line := range lines {
		lines[i] = strings.ToValidUTF8(alone.Secrets.RedactPolicy(line), "\uFFFD")
	}
	return lines, nil
}
