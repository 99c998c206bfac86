package provision

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	strictjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// parametersKey is the only key of a ConfigMap that a parametersRef names.
const parametersKey = "parameters.yaml"

// Parameters are the validated settings of a Gateway's nodes. They are immutable.
type Parameters struct {
	tree map[string]any // the merged YAML that settings was decoded from
	settings
	requirements corev1.ResourceRequirements // Resources, parsed by validate
}

// settings has the keys under "nodes" in the chart's values.yaml, which documents them and holds their defaults.
type settings struct {
	Image struct {
		Repository  string            `json:"repository"`
		Tag         string            `json:"tag"`
		PullPolicy  corev1.PullPolicy `json:"pullPolicy"`
		PullSecrets []string          `json:"pullSecrets"`
	} `json:"image"`
	Replicas  *int32 `json:"replicas"` // nil leaves the number to an autoscaler
	Resources struct {
		Requests resourceList `json:"requests"`
		Limits   resourceList `json:"limits"`
	} `json:"resources"`
	Service struct {
		Type                     corev1.ServiceType                  `json:"type"`
		Annotations              map[string]string                   `json:"annotations"`
		ExternalTrafficPolicy    corev1.ServiceExternalTrafficPolicy `json:"externalTrafficPolicy"`
		IPFamilyPolicy           corev1.IPFamilyPolicy               `json:"ipFamilyPolicy"`
		LoadBalancerClass        string                              `json:"loadBalancerClass"`
		LoadBalancerSourceRanges []string                            `json:"loadBalancerSourceRanges"`
		NodePorts                map[int32]int32                     `json:"nodePorts"` // by listener port
	} `json:"service"`
	TrustedProxies            []string                          `json:"trustedProxies"`
	ProxyProtocol             bool                              `json:"proxyProtocol"`
	TLSOffloadedPorts         []int32                           `json:"tlsOffloadedPorts"`
	AccessLog                 string                            `json:"accessLog"`
	PreStopSeconds            int32                             `json:"preStopSeconds"`
	DrainSeconds              *int32                            `json:"drainSeconds"` // nil for the nodes' default
	PodLabels                 map[string]string                 `json:"podLabels"`
	PodAnnotations            map[string]string                 `json:"podAnnotations"`
	NodeSelector              map[string]string                 `json:"nodeSelector"`
	Affinity                  *corev1.Affinity                  `json:"affinity"`
	Tolerations               []corev1.Toleration               `json:"tolerations"`
	TopologySpreadConstraints []corev1.TopologySpreadConstraint `json:"topologySpreadConstraints"`
	PriorityClassName         string                            `json:"priorityClassName"`
	Locked                    []string                          `json:"locked"` // dotted keys that a Gateway cannot change
}

// Proxies returns the parameters that belong in the nodes' config.
func (p *Parameters) Proxies() translate.Proxies {
	proxies := translate.Proxies{
		Trusted: p.TrustedProxies, Protocol: p.ProxyProtocol, OffloadedPorts: p.TLSOffloadedPorts,
	}
	if p.drainSeconds() != defaultDrainSeconds {
		proxies.DrainSeconds = p.DrainSeconds
	}
	return proxies
}

// defaultDrainSeconds is the default of server.timeouts.drain.
const defaultDrainSeconds = 20

func (p *Parameters) drainSeconds() int32 { return ptr.Deref(p.DrainSeconds, defaultDrainSeconds) }

// ConfigMaps returns a ConfigMap, or nil if it does not exist.
type ConfigMaps func(namespace, name string) *corev1.ConfigMap

// ParseDefaults parses the parameters that the chart passes to the controller, as YAML or JSON.
func ParseDefaults(text string) (*Parameters, error) {
	return new(Parameters).override(text)
}

// ForClass returns p overridden by the class's parametersRef. An error is the message for InvalidParameters.
func (p *Parameters) ForClass(class *gatewayv1.GatewayClass, get ConfigMaps) (*Parameters, error) {
	ref := class.Spec.ParametersRef
	if ref == nil {
		return p, nil
	}
	var namespace string
	if ref.Namespace != nil {
		namespace = string(*ref.Namespace)
	}
	return p.resolve(gatewayv1.LocalParametersReference{Group: ref.Group, Kind: ref.Kind, Name: ref.Name}, namespace, get)
}

// ForGateway returns p, the result of ForClass, overridden by the Gateway's parametersRef. An error is the message for
// InvalidParameters.
func (p *Parameters) ForGateway(gateway *gatewayv1.Gateway, get ConfigMaps) (*Parameters, error) {
	infrastructure := gateway.Spec.Infrastructure
	if infrastructure == nil || infrastructure.ParametersRef == nil {
		return p, nil
	}
	merged, err := p.resolve(*infrastructure.ParametersRef, gateway.Namespace, get)
	if err != nil {
		return nil, err
	}
	// Comparing results also catches a key that is removed along with its parent.
	for _, key := range append([]string{"locked"}, p.Locked...) {
		if !reflect.DeepEqual(lookup(p.tree, key), lookup(merged.tree, key)) {
			return nil, fmt.Errorf("ConfigMap %s/%s: %s is locked: only the chart or the GatewayClass can set it",
				gateway.Namespace, infrastructure.ParametersRef.Name, key)
		}
	}
	return merged, nil
}

func (p *Parameters) resolve(ref gatewayv1.LocalParametersReference, namespace string, get ConfigMaps) (*Parameters, error) {
	if ref.Group != "" || ref.Kind != "ConfigMap" {
		return nil, fmt.Errorf(`parametersRef must have group "" and kind ConfigMap, not group %q and kind %s`, ref.Group, ref.Kind)
	}
	if namespace == "" {
		return nil, errors.New("parametersRef needs the ConfigMap's namespace")
	}
	name := "ConfigMap " + namespace + "/" + ref.Name
	configMap := get(namespace, ref.Name)
	if configMap == nil {
		return nil, fmt.Errorf("%s does not exist", name)
	}
	text, ok := configMap.Data[parametersKey]
	if !ok || len(configMap.Data)+len(configMap.BinaryData) > 1 {
		return nil, fmt.Errorf("%s must have exactly one key, %s", name, parametersKey)
	}
	merged, err := p.override(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %.500s", name, err) // errors quote the input, and a condition's message is limited
	}
	return merged, nil
}

// override returns p with the YAML merged into it.
func (p *Parameters) override(text string) (*Parameters, error) {
	patch, err := parseMapping(text)
	if err != nil {
		return nil, err
	}
	// The patch is decoded too, since merging drops misspelled keys whose value is null.
	if err := decode(patch, new(settings)); err != nil {
		return nil, err
	}
	merged := &Parameters{tree: merge(p.tree, patch)}
	if err := decode(merged.tree, &merged.settings); err != nil {
		return nil, err
	}
	if err := merged.validate(); err != nil {
		return nil, err
	}
	return merged, nil
}

func parseMapping(text string) (mapping map[string]any, err error) {
	data, err := yaml.YAMLToJSONStrict([]byte(text))
	if err != nil {
		return nil, err
	}
	if secondDocument.MatchString(text) {
		return nil, errors.New("expected one YAML document")
	}
	if strictjson.UnmarshalCaseSensitivePreserveInts(data, &mapping) != nil {
		return nil, errors.New("expected a YAML mapping, such as replicas: 3")
	}
	return mapping, nil
}

// secondDocument matches content on both sides of a "---" line. The YAML parser ignores what follows it.
var secondDocument = regexp.MustCompile(`(?ms)^[ \t]*[\w{"'].*^---\s.*^[ \t]*[\w{"']`)

// decode is case-sensitive, or "Image" would bypass a lock on "image".
func decode(tree map[string]any, into *settings) error {
	data, err := json.Marshal(tree)
	if err != nil {
		return err
	}
	unknown, err := strictjson.UnmarshalStrict(data, into)
	if err != nil {
		// The message names the key, among Go type names.
		return errors.New(strings.NewReplacer("json: ", "", "Go struct field ", "", "settings.", "").Replace(err.Error()))
	}
	return cmp.Or(unknown...)
}

// merge applies a JSON merge patch (RFC 7386), as Helm does with values: mappings merge, null removes a key, and
// anything else replaces it.
func merge(base, patch map[string]any) map[string]any {
	merged := map[string]any{}
	maps.Copy(merged, base)
	for key, value := range patch {
		switch value := value.(type) {
		case nil:
			delete(merged, key)
		case map[string]any:
			old, _ := merged[key].(map[string]any)
			merged[key] = merge(old, value)
		default:
			merged[key] = value
		}
	}
	return merged
}

// lookup returns the value of a dotted key, or nil if it is unset.
func lookup(value any, key string) any {
	for part := range strings.SplitSeq(key, ".") {
		mapping, _ := value.(map[string]any)
		value = mapping[part]
	}
	return value
}
