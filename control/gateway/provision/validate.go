package provision

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/validation"
)

// tagPattern matches a tag with an optional digest. Without a slash, a tag cannot turn the repository into a registry's
// host name.
var tagPattern = regexp.MustCompile(`^\w[\w.-]{0,127}(@sha256:[0-9a-f]{64})?$`)

// maxTrustedProxies keeps proxiesAnnotation far below the size limit of annotations.
const maxTrustedProxies = 1000

// validate returns the first error. The API server validates the scheduling rules and annotations.
func (p *Parameters) validate() error {
	switch {
	case p.Image.Repository == "":
		return errors.New("image.repository is required")
	case !tagPattern.MatchString(p.Image.Tag):
		return fmt.Errorf("image.tag: invalid tag %q", p.Image.Tag)
	case p.Replicas != nil && (*p.Replicas < 0 || *p.Replicas > 1000):
		return errors.New("replicas must be 0 to 1000, or null for an autoscaler")
	case p.PreStopSeconds < 0 || p.PreStopSeconds > 600:
		return errors.New("preStopSeconds must be 0 to 600")
	case p.drainSeconds() < 0 || p.drainSeconds() > 86400:
		return errors.New("drainSeconds must be 0 to 86400")
	case p.ProxyProtocol && len(p.TrustedProxies) == 0:
		return errors.New("proxyProtocol requires trustedProxies, the addresses of the load balancer")
	case len(p.TrustedProxies) > maxTrustedProxies:
		return fmt.Errorf("trustedProxies can have at most %d entries", maxTrustedProxies)
	}
	if len(p.TrustedProxies) > 0 {
		if err := p.Proxies().Validate(); err != nil {
			return fmt.Errorf("trustedProxies: %w", err)
		}
	}
	for _, network := range p.Service.LoadBalancerSourceRanges {
		if _, err := netip.ParsePrefix(network); err != nil {
			return fmt.Errorf("service.loadBalancerSourceRanges: invalid CIDR %q", network)
		}
	}
	for _, key := range p.Locked {
		if !isKey(key) {
			return fmt.Errorf("locked: unknown key %q", key)
		}
	}
	return cmp.Or(
		oneOf("image.pullPolicy", p.Image.PullPolicy, "IfNotPresent", "Always", "Never"),
		oneOf("service.type", p.Service.Type, "LoadBalancer", "NodePort", "ClusterIP"),
		oneOf("service.externalTrafficPolicy", p.Service.ExternalTrafficPolicy, "Local", "Cluster"),
		oneOf("service.ipFamilyPolicy", p.Service.IPFamilyPolicy, "SingleStack", "PreferDualStack", "RequireDualStack"),
		oneOf("accessLog", p.AccessLog, "none", "text", "json"),
		p.validatePorts(),
		p.validatePodLabels(),
		p.parseResources(),
	)
}

// validatePorts leaves the range of node ports to the API server, where it is configurable.
func (p *Parameters) validatePorts() error {
	const maxOffloadedPorts = 100
	isInvalid := func(port int32) bool { return port < 1 || port > 65535 }
	if len(p.TLSOffloadedPorts) > maxOffloadedPorts || slices.ContainsFunc(p.TLSOffloadedPorts, isInvalid) {
		return fmt.Errorf("tlsOffloadedPorts must be at most %d ports from 1 to 65535", maxOffloadedPorts)
	}

	used := map[int32]bool{}
	for _, port := range slices.Sorted(maps.Keys(p.Service.NodePorts)) {
		nodePort := p.Service.NodePorts[port]
		switch {
		case isInvalid(port) || isInvalid(nodePort):
			return fmt.Errorf("service.nodePorts.%d: ports must be 1 to 65535", port)
		case used[nodePort]:
			return fmt.Errorf("service.nodePorts: %d is used twice", nodePort)
		}
		used[nodePort] = true
	}
	return nil
}

func (p *Parameters) validatePodLabels() error {
	for _, key := range slices.Sorted(maps.Keys(p.PodLabels)) {
		problems := append(validation.IsQualifiedName(key),
			validation.IsValidLabelValue(p.PodLabels[key])...)
		if len(problems) > 0 {
			return fmt.Errorf("podLabels.%s: %s", key, problems[0])
		}
	}
	return nil
}

func oneOf[T ~string](key string, value T, allowed ...string) error {
	if slices.Contains(allowed, string(value)) {
		return nil
	}
	return fmt.Errorf("%s: %q is not one of %s", key, value, strings.Join(allowed, ", "))
}

// isKey reports whether a dotted key names a field of settings.
func isKey(key string) bool {
	t := reflect.TypeFor[settings]()
	for part := range strings.SplitSeq(key, ".") {
		if t.Kind() != reflect.Struct {
			return false
		}
		fields := reflect.VisibleFields(t)
		i := slices.IndexFunc(fields, func(f reflect.StructField) bool { return f.Tag.Get("json") == part })
		if i < 0 {
			return false
		}
		t = fields[i].Type
	}
	return true
}

func (p *Parameters) parseResources() (err error) {
	r := &p.requirements
	if r.Requests, err = p.Resources.Requests.parse("resources.requests"); err != nil {
		return err
	}
	if r.Limits, err = p.Resources.Limits.parse("resources.limits"); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(r.Limits)) {
		if request, limit := r.Requests[name], r.Limits[name]; request.Cmp(limit) > 0 {
			return fmt.Errorf("resources.requests.%s: %s exceeds the limit of %s", name, &request, &limit)
		}
	}
	return nil
}

// A resourceList holds unparsed quantities, because parsing one with a huge exponent can block the controller.
type resourceList map[corev1.ResourceName]json.RawMessage

var quantityPattern = regexp.MustCompile(`^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|[MGT]|[KMGT]i)?$`)

func (l resourceList) parse(key string) (corev1.ResourceList, error) {
	parsed := corev1.ResourceList{}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		if err := oneOf(key, name, "cpu", "memory", "ephemeral-storage"); err != nil {
			return nil, err
		}
		text := bytes.Trim(l[name], `"`)
		if !quantityPattern.Match(text) {
			return nil, fmt.Errorf("%s.%s: invalid quantity %s; examples are 250m and 1Gi", key, name, l[name])
		}
		parsed[name] = resource.MustParse(string(text))
	}
	return parsed, nil
}
