package provision

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"
)

func read(t testing.TB, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func readTree(t testing.TB, path string) (tree map[string]any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(read(t, path)), &tree); err != nil {
		t.Fatal(err)
	}
	return tree
}

// chartDefaults returns the parameters that the chart passes to the controller.
func chartDefaults(t testing.TB) *Parameters {
	t.Helper()
	values := readTree(t, "../chart/values.yaml")
	nodes := values["nodes"].(map[string]any)
	nodes["image"] = merge(values["image"].(map[string]any), map[string]any{"tag": "1.2.3"})
	nodes["service"].(map[string]any)["type"] = "LoadBalancer"
	text, err := yaml.Marshal(nodes)
	if err != nil {
		t.Fatal(err)
	}
	p, err := ParseDefaults(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func newGateway(name string) *gatewayv1.Gateway {
	return &gatewayv1.Gateway{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name, UID: "uid"},
		Spec: gatewayv1.GatewaySpec{GatewayClassName: "pyserve", Infrastructure: &gatewayv1.GatewayInfrastructure{
			ParametersRef: &gatewayv1.LocalParametersReference{Kind: "ConfigMap", Name: "nodes"},
		}},
	}
}

func newClass() *gatewayv1.GatewayClass {
	ref := &gatewayv1.ParametersReference{Kind: "ConfigMap", Name: "class", Namespace: new(gatewayv1.Namespace("system"))}
	return &gatewayv1.GatewayClass{Spec: gatewayv1.GatewayClassSpec{ParametersRef: ref}}
}

// layered overrides the defaults with the ConfigMaps of a class and a Gateway.
func layered(defaults *Parameters, class, gateway string) (*Parameters, error) {
	texts := map[string]string{"system/class": class, "shop/nodes": gateway}
	get := func(namespace, name string) *corev1.ConfigMap {
		return &corev1.ConfigMap{Data: map[string]string{parametersKey: texts[namespace+"/"+name]}}
	}
	p, err := defaults.ForClass(newClass(), get)
	if err != nil {
		return nil, err
	}
	return p.ForGateway(newGateway("web"), get)
}

func TestInvalidParameters(t *testing.T) {
	defaults := chartDefaults(t)
	const locked = " is locked: only the chart or the GatewayClass can set it"
	for text, want := range map[string]string{
		"replica: 3":                        `unknown field "replica"`,
		"replica: null":                     `unknown field "replica"`,
		"service: {typ: NodePort}":          `unknown field "service.typ"`,
		"Image: {repository: other}":        `unknown field "Image"`,
		"hostNetwork: true":                 `unknown field "hostNetwork"`,
		"service: {externalIPs: [1.2.3.4]}": `unknown field "service.externalIPs"`,
		"affinity: {nodeAffinity: {a: b}}":  `unknown field "affinity.nodeAffinity.a"`,
		"replicas: two":                     "cannot unmarshal string into replicas of type int32",
		"replicas: -1":                      "replicas must be 0 to 1000, or null for an autoscaler",
		"preStopSeconds: 2147483647":        "preStopSeconds must be 0 to 600",
		"- replicas":                        "expected a YAML mapping, such as replicas: 3",
		"replicas: 1\nreplicas: 2":          "yaml: unmarshal errors:\n  line 2: key \"replicas\" already set in map",
		"replicas: 1\n---\naccessLog: json": "expected one YAML document",
		"accessLog: common":                 `accessLog: "common" is not one of none, text, json`,
		"service: {type: ExternalName}":     `service.type: "ExternalName" is not one of LoadBalancer, NodePort, ClusterIP`,
		"image: {tag: 5000/other}":          `image.tag: invalid tag "5000/other"`,
		"image: null":                       "image.repository is required",
		"image: {repository: other}":        "image.repository" + locked,
		"image: {pullSecrets: [registry]}":  "image.pullSecrets" + locked,
		"tolerations: [{operator: Exists}]": "tolerations" + locked,
		"priorityClassName: critical":       "priorityClassName" + locked,
		"locked: []":                        "locked" + locked,
		"locked: [image.repo]":              `locked: unknown key "image.repo"`,

		"service: {loadBalancerSourceRanges: [10.0.0.1]}": `service.loadBalancerSourceRanges: invalid CIDR "10.0.0.1"`,
		"drainSeconds: -1":                             "drainSeconds must be 0 to 86400",
		"tlsOffloadedPorts: [0]":                       "tlsOffloadedPorts must be at most 100 ports from 1 to 65535",
		"service: {nodePorts: {80: 70000}}":            "service.nodePorts.80: ports must be 1 to 65535",
		"service: {nodePorts: {80: 30080, 81: 30080}}": "service.nodePorts: 30080 is used twice",
		"podLabels: {a/: b}":                           "podLabels.a/: name part must be non-empty",
		"resources: {requests: {memory: 1Gi}}":         "resources.requests.memory: 1Gi exceeds the limit of 512Mi",
		"resources: {limits: {example.com/gpu: 1}}": `resources.limits: "example.com/gpu" is not one of cpu, memory, ` +
			"ephemeral-storage",
		`resources: {limits: {cpu: "1e-999999999"}}`: `resources.limits.cpu: invalid quantity "1e-999999999"; ` +
			"examples are 250m and 1Gi",
	} {
		want = "ConfigMap shop/nodes: " + want
		if _, err := layered(defaults, "", text); err == nil || err.Error() != want {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestEquivalentTexts(t *testing.T) {
	defaults := chartDefaults(t)
	for _, text := range []string{
		"replicas: 3", `{"replicas": 3}`, "\ufeff# comment\r\nreplicas: 3\r\n", "---\nreplicas: 3\n---\n",
		"replicas: 3\ntolerations: []", // repeating a locked value changes nothing
	} {
		if p, err := layered(defaults, "", text); err != nil || *p.Replicas != 3 {
			t.Errorf("%q: got %v, %v; want 3 replicas", text, p, err)
		}
	}
}

func TestClassChangesLocks(t *testing.T) {
	defaults := chartDefaults(t)
	const class = "{locked: [service.annotations], service: {annotations: {internal: 'true'}}}"
	if p, err := layered(defaults, class, "image: {repository: other}"); err != nil || p.Image.Repository != "other" {
		t.Errorf("an unlocked key: got %v, %v", p, err)
	}
	for _, annotations := range []string{"null", "{internal: null}", "{internal: 'false'}", "{public: 'true'}"} {
		_, err := layered(defaults, class, "service: {annotations: "+annotations+"}")
		if err == nil || !strings.Contains(err.Error(), "service.annotations is locked") {
			t.Errorf("annotations %s: got %v, want them locked", annotations, err)
		}
	}
}

func TestInvalidReferences(t *testing.T) {
	defaults := chartDefaults(t)
	const oneKey = "ConfigMap system/class must have exactly one key, parameters.yaml"
	for _, c := range []struct {
		edit      func(*gatewayv1.ParametersReference)
		configMap *corev1.ConfigMap
		want      string
	}{
		{want: "ConfigMap system/class does not exist"},
		{configMap: &corev1.ConfigMap{Data: map[string]string{"replicas": "3"}}, want: oneKey},
		{configMap: &corev1.ConfigMap{Data: map[string]string{parametersKey: "", "replicas": "3"}}, want: oneKey},
		{
			edit: func(ref *gatewayv1.ParametersReference) { ref.Namespace = nil },
			want: "parametersRef needs the ConfigMap's namespace",
		},
		{
			edit: func(ref *gatewayv1.ParametersReference) { ref.Kind = "Secret" },
			want: `parametersRef must have group "" and kind ConfigMap, not group "" and kind Secret`,
		},
	} {
		class := newClass()
		if c.edit != nil {
			c.edit(class.Spec.ParametersRef)
		}
		_, err := defaults.ForClass(class, func(string, string) *corev1.ConfigMap { return c.configMap })
		if err == nil || err.Error() != c.want {
			t.Errorf("got %v, want %s", err, c.want)
		}
	}
}

// keys returns the dotted keys of a settings struct.
func keys(t reflect.Type, prefix string) (all []string) {
	for field := range t.Fields() {
		key := prefix + field.Tag.Get("json")
		if field.Type.Kind() == reflect.Struct {
			all = append(all, keys(field.Type, key+".")...)
		} else {
			all = append(all, key)
		}
	}
	return all
}

func TestEveryKeyHasDefaultSchemaAndReference(t *testing.T) {
	defaults, reference := chartDefaults(t), read(t, "../../../docs/reference/chart.md")
	definitions := readTree(t, "../chart/values.schema.json")["definitions"]
	for _, key := range keys(reflect.TypeFor[settings](), "") {
		if lookup(defaults.tree, key) == nil {
			t.Errorf("values.yaml lacks nodes.%s", key)
		}
		path := strings.ReplaceAll(key, ".", ".properties.") // image and resources are definitions of their own
		if lookup(definitions, "nodes.properties."+path) == nil && lookup(definitions, path) == nil {
			t.Errorf("values.schema.json lacks nodes.%s", key)
		}
		if !strings.Contains(reference, "`"+key+"`") {
			t.Errorf("the reference lacks %s", key)
		}
	}
}

// FuzzGatewayParameters checks that no ConfigMap lets a Gateway's author gain privileges or affect another Gateway.
func FuzzGatewayParameters(f *testing.F) {
	for _, seed := range []string{
		"", "image: {tag: v2}", "image: {Repository: other}", "tolerations: null", "resources: {limits: {cpu: 0.5}}",
		"{nodeSelector: &a {a: b}, podAnnotations: *a}", strings.Repeat("k", 1000) + ": 1",
	} {
		f.Add(seed)
	}
	defaults, untouched := chartDefaults(f), chartDefaults(f)
	privileges := func(p *Parameters) []any {
		spec := Build(Input{Gateway: newGateway("web"), Parameters: p}).Deployment.Spec.Template.Spec
		c := spec.Containers[0]
		repository, tag, _ := strings.Cut(c.Image, ":")
		return []any{
			repository, strings.Contains(tag, "/"), c.SecurityContext, spec.SecurityContext, spec.Volumes,
			spec.ImagePullSecrets, spec.PriorityClassName, slices.Concat(spec.Tolerations),
		}
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, err := layered(defaults, "", text)
		if err != nil {
			if len(err.Error()) > 2100 {
				t.Errorf("the error has %d bytes", len(err.Error()))
			}
		} else if diff := cmp.Diff(privileges(defaults), privileges(p)); diff != "" {
			t.Errorf("privileges changed:\n%s", diff)
		}
		if !reflect.DeepEqual(defaults, untouched) {
			t.Error("the defaults were modified")
		}
	})
}
