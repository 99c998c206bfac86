package provision

import (
	"flag"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func input(t *testing.T, class, gateway string) Input {
	t.Helper()
	p, err := layered(chartDefaults(t), class, gateway)
	if err != nil {
		t.Fatal(err)
	}
	return Input{
		Gateway: newGateway("web"), Parameters: p, Ports: []int32{443, 80, 443},
		Control: "pyserve-gateway.system.svc:7400", Token: []byte("token"), TokenKey: "join-token",
	}
}

func checkGolden(t *testing.T, path string, in Input) {
	t.Helper()
	objects := Build(in)
	var documents []string
	for _, object := range []any{objects.Deployment, objects.Service, objects.Budget, Secret(in.Gateway, nil)} {
		text, err := yaml.Marshal(object)
		if err != nil {
			t.Fatal(err)
		}
		documents = append(documents, string(text))
	}
	got := strings.Join(documents, "---\n")
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff(read(t, path), got); diff != "" {
		t.Errorf("%s (-want +got; -update rewrites it):\n%s", path, diff)
	}
}

func TestDefaultObjects(t *testing.T) { checkGolden(t, "testdata/default.yaml", input(t, "", "")) }

func TestOverriddenObjects(t *testing.T) {
	in := input(t, `
image: {repository: registry.example.com/pyserve, pullSecrets: [registry]}
replicas: 5
service:
  annotations: {scheme: internal, removed: x}
  loadBalancerClass: example.com/balancer
  ipFamilyPolicy: PreferDualStack
tolerations: [{key: edge, operator: Exists}]
priorityClassName: edge
`, `
image: {tag: 2.0.0}
replicas: null
resources: {requests: {cpu: 0.5}, limits: {memory: 1073741824}}
service: {annotations: {removed: null}, externalTrafficPolicy: Cluster, loadBalancerSourceRanges: [10.0.0.0/8]}
accessLog: json
preStopSeconds: 0
podAnnotations: null
nodeSelector: {pool: edge}
topologySpreadConstraints: [{maxSkew: 2, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {}}]
`)
	spec := &in.Gateway.Spec
	spec.Addresses = []gatewayv1.GatewaySpecAddress{
		{Type: new(gatewayv1.IPAddressType)}, {Value: "203.0.113.7"}, {Value: "203.0.113.8"},
	}
	spec.Infrastructure.Labels = map[gatewayv1.LabelKey]gatewayv1.LabelValue{
		"team": "shop", Label: "ignored", gatewayv1.GatewayNameLabelKey: "ignored",
	}
	spec.Infrastructure.Annotations = map[gatewayv1.AnnotationKey]gatewayv1.AnnotationValue{
		"scheme": "public", "container.apparmor.security.beta.kubernetes.io/node": "unconfined",
	}
	checkGolden(t, "testdata/overridden.yaml", in)
}

func TestServiceOmitsFieldsOfOtherTypes(t *testing.T) {
	for serviceType, wantPolicy := range map[string]string{"NodePort": "Local", "ClusterIP": ""} {
		in := input(t, "service: {loadBalancerClass: a, loadBalancerSourceRanges: ['::/0']}", "service: {type: "+serviceType+"}")
		in.Gateway.Spec.Addresses = []gatewayv1.GatewaySpecAddress{{Value: "203.0.113.7"}}
		spec := Build(in).Service.Spec
		if string(spec.ExternalTrafficPolicy) != wantPolicy || spec.LoadBalancerClass != nil || spec.LoadBalancerIP != "" ||
			spec.LoadBalancerSourceRanges != nil {
			t.Errorf("%s: got %+v", serviceType, spec)
		}
	}
}

func TestLocksCoverInfrastructureAnnotations(t *testing.T) {
	for key, want := range map[string][2]string{ // the annotation's value on the Service and on the pods
		"service": {"", "x"}, "service.annotations": {"", "x"}, "podAnnotations": {"x", ""}, "service.type": {"x", "x"},
	} {
		in := input(t, "locked: ["+key+"]", "")
		in.Gateway.Spec.Infrastructure.Annotations = map[gatewayv1.AnnotationKey]gatewayv1.AnnotationValue{"a": "x"}
		o := Build(in)
		if got := [2]string{o.Service.Annotations["a"], o.Deployment.Spec.Template.Annotations["a"]}; got != want {
			t.Errorf("%s locked: got %q, want %q", key, got, want)
		}
	}
}

func TestPodsDependOnTokenButNotOnPorts(t *testing.T) {
	in := input(t, "", "")
	before := Build(in)
	in.Ports = nil
	after := Build(in)
	if diff := cmp.Diff(before.Deployment, after.Deployment); diff != "" || after.Service != nil {
		t.Errorf("without ports, the Service is %v and the Deployment changes:\n%s", after.Service, diff)
	}
	in.Token = []byte("new")
	if cmp.Equal(before.Deployment.Spec.Template, Build(in).Deployment.Spec.Template) {
		t.Error("a new join token does not replace the pods")
	}
}

func TestNamesAreValidAndDistinct(t *testing.T) {
	a := func(n int) string { return strings.Repeat("a", n) }
	seen := map[string]string{}
	for _, name := range []string{
		"a", "a-b", "a.b", "1", "gw-1", a(55), a(56), a(63), a(64), a(253), a(252) + "b", a(51) + "." + a(20), a(51) + "-" + a(20),
	} {
		gateway := newGateway(name)
		problems := validation.IsDNS1035Label(Name(gateway))
		for _, value := range labels(gateway, nil, false) {
			problems = append(problems, validation.IsValidLabelValue(value)...)
		}
		if len(problems) > 0 {
			t.Errorf("%s: %v", name, problems)
		}
		if other, ok := seen[Name(gateway)]; ok {
			t.Errorf("%s and %s have the same name", name, other)
		}
		seen[Name(gateway)] = name
	}
	// A changed name would replace the load balancer of an existing Gateway.
	if got, want := Name(newGateway("1.example")), "gw-1-example-pyserve-445355692b"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFixedNodePorts(t *testing.T) {
	for kind, want := range map[string]int32{"LoadBalancer": 30443, "NodePort": 30443, "ClusterIP": 0} {
		ports := Build(input(t, "", "service: {type: "+kind+", nodePorts: {443: 30443, 22: 30022}}")).Service.Spec.Ports
		if got := [2]int32{ports[0].NodePort, ports[1].NodePort}; got != [2]int32{0, want} {
			t.Errorf("%s: the node ports of 80 and 443 are %v, want 0 and %d", kind, got, want)
		}
	}
}

func TestPodLabels(t *testing.T) {
	const class = "podLabels: {team: edge, pyserve.io/gateway: other}"
	for locked, wantOwn := range map[string]string{"[]": "yes", "[podLabels]": ""} {
		in := input(t, class+"\nlocked: "+locked, "")
		in.Gateway.Spec.Infrastructure.Labels = map[gatewayv1.LabelKey]gatewayv1.LabelValue{"team": "shop", "own": "yes"}
		got := Build(in).Deployment.Spec.Template.Labels
		for key, want := range map[string]string{"team": "edge", Label: Name(in.Gateway), "own": wantOwn} {
			if got[key] != want {
				t.Errorf("locked %s: label %s = %q, want %q", locked, key, got[key], want)
			}
		}
	}
}

func TestGracePeriodFollowsTheDrain(t *testing.T) {
	for text, want := range map[string]int64{"drainSeconds: null": 50, "drainSeconds: 0": 30, "drainSeconds: 300": 330} {
		in := input(t, "", text)
		deployment := Build(in).Deployment
		if got := *deployment.Spec.Template.Spec.TerminationGracePeriodSeconds; got != want {
			t.Errorf("%s: terminationGracePeriodSeconds = %d, want %d", text, got, want)
		}
		// It must outlast invalid parameters.
		if got := LastProxies(deployment).DrainSeconds; !reflect.DeepEqual(got, in.Parameters.DrainSeconds) {
			t.Errorf("%s: the Deployment records another drain time", text)
		}
	}
}
