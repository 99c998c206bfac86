package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

var nonAlphanumeric = regexp.MustCompile(`[^a-z0-9]+`)

// Namespace creates a namespace that enforces the restricted Pod Security level, and deletes it when the test ends. If
// the test has failed, it first logs the namespace's pods, events and statuses.
func (l *Lab) Namespace(t testing.TB) string {
	t.Helper()
	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		GenerateName: fmt.Sprintf("%.24s-", nonAlphanumeric.ReplaceAllString(strings.ToLower(t.Name()), "-")),
		Labels:       map[string]string{"pod-security.kubernetes.io/enforce": "restricted"},
	}}
	check(t, l.Client.Create(t.Context(), namespace))
	t.Cleanup(func() {
		if t.Failed() {
			state, _ := exec.Command("kubectl", "get", "-n", namespace.Name, "pods,services,events,gateways").CombinedOutput()
			statuses, _ := exec.Command("kubectl", "get", "-n", namespace.Name, "gateways,httproutes", "-o",
				`jsonpath={range .items[:]}{.kind} {.metadata.name}: {.status}{"\n"}{end}`).Output()
			t.Logf("namespace %s:\n%.8000s\n%.8000s", namespace.Name, state, statuses)
		}
		check(t, client.IgnoreNotFound(l.Client.Delete(context.Background(), namespace)))
	})
	return namespace.Name
}

// Apply applies YAML documents on the server side. Namespaced objects without a namespace are put into namespace.
func (l *Lab) Apply(t testing.TB, namespace, manifests string) {
	t.Helper()
	for _, object := range decode(t, namespace, manifests) {
		err := l.Client.Apply(context.Background(), client.ApplyConfigurationFromUnstructured(object),
			client.FieldOwner("lab"), client.ForceOwnership)
		if err != nil {
			t.Fatalf("applying %s %s: %v", object.GetKind(), object.GetName(), err)
		}
	}
}

// Delete deletes the objects of YAML documents, without waiting for their dependents.
func (l *Lab) Delete(t testing.TB, namespace, manifests string) {
	t.Helper()
	for _, object := range decode(t, namespace, manifests) {
		check(t, client.IgnoreNotFound(l.Client.Delete(context.Background(), object)))
	}
}

func decode(t testing.TB, namespace, manifests string) (objects []*unstructured.Unstructured) {
	t.Helper()
	decoder := yaml.NewYAMLToJSONDecoder(strings.NewReader(manifests))
	for {
		var object *unstructured.Unstructured
		if err := decoder.Decode(&object); errors.Is(err, io.EOF) {
			return objects
		} else if err != nil {
			t.Fatalf("%v in:\n%s", err, manifests)
		}
		if object == nil {
			continue
		}
		if object.GetNamespace() == "" {
			object.SetNamespace(namespace) // the API server ignores it for cluster-scoped objects
		}
		objects = append(objects, object)
	}
}

// AwaitCondition waits until the current generation of a Gateway API object has a condition.
// want is "Type=Status" or "Type=Status/Reason". The condition may be in the status itself, or in that of a listener,
// parent or ancestor if the status itself has none of that type. Its message must contain each of parts, and may
// first name other causes, because objects that are applied together are created one by one.
func (l *Lab) AwaitCondition(t testing.TB, kind, namespace, name, want string, parts ...string) {
	t.Helper()
	wantType, _, _ := strings.Cut(want, "=")
	Eventually(t, fmt.Sprintf("%s %s/%s has %s %q", kind, namespace, name, want, parts), func() error {
		object := &unstructured.Unstructured{}
		object.SetAPIVersion(gatewayv1.GroupVersion.String())
		object.SetKind(kind)
		if err := l.Client.Get(context.Background(), client.ObjectKey{Namespace: namespace, Name: name}, object); err != nil {
			return err
		}
		status, _ := object.Object["status"].(map[string]any)
		for _, c := range conditions(status, wantType) {
			got := fmt.Sprintf("%s=%s", c["type"], c["status"])
			message, _ := c["message"].(string)
			if slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(message, part) }) {
				continue
			}
			if c["observedGeneration"] == object.GetGeneration() && (got == want || fmt.Sprintf("%s/%s", got, c["reason"]) == want) {
				return nil
			}
		}
		return fmt.Errorf("generation %d has the status %v", object.GetGeneration(), status)
	})
}

func conditions(status map[string]any, conditionType string) (found []map[string]any) {
	list, _ := status["conditions"].([]any)
	for _, item := range list {
		if c := item.(map[string]any); c["type"] == conditionType {
			return append(found, c)
		}
	}
	for _, key := range []string{"listeners", "parents", "ancestors"} {
		list, _ := status[key].([]any)
		for _, item := range list {
			found = append(found, conditions(item.(map[string]any), conditionType)...)
		}
	}
	return found
}

// AwaitGateway waits until a Gateway is programmed, and returns its address. kube-proxy may need a moment longer, so
// follow it with [AwaitResponse].
func (l *Lab) AwaitGateway(t testing.TB, namespace, name string) (address string) {
	t.Helper()
	l.AwaitCondition(t, "Gateway", namespace, name, "Programmed=True")
	Eventually(t, "Gateway "+name+" has an address", func() error {
		var gateway gatewayv1.Gateway
		if err := l.Client.Get(context.Background(), client.ObjectKey{Namespace: namespace, Name: name}, &gateway); err != nil {
			return err
		}
		if len(gateway.Status.Addresses) == 0 {
			return errors.New("no address")
		}
		address = gateway.Status.Addresses[0].Value
		return nil
	})
	return address
}

// AwaitRollout waits until all pods of a Deployment are up to date and available, and the previous ones have exited.
func (l *Lab) AwaitRollout(t testing.TB, namespace, name string) {
	t.Helper()
	Eventually(t, "rollout of "+namespace+"/"+name, func() error {
		var d appsv1.Deployment
		if err := l.Client.Get(context.Background(), client.ObjectKey{Namespace: namespace, Name: name}, &d); err != nil {
			return err
		}
		want, s := *d.Spec.Replicas, d.Status
		if s.ObservedGeneration != d.Generation || s.Replicas != want || s.UpdatedReplicas != want || s.AvailableReplicas != want {
			return fmt.Errorf("generation %d has the status %+v", d.Generation, s)
		}
		if pods := l.Pods(t, namespace, metav1.FormatLabelSelector(d.Spec.Selector)); len(pods) != int(want) {
			return fmt.Errorf("%d pods, want %d", len(pods), want)
		}
		return nil
	})
}

// Images that the kubelet knows, besides the chart's.
const (
	// EchoImage is the conformance suite's backend. It describes each request in JSON, and exits at once on SIGTERM.
	EchoImage = "registry.k8s.io/gateway-api/echo-basic"
	// AppImage responds with its pod's name, and finishes its requests on SIGTERM.
	AppImage = "lab.invalid/app"
)

// Backend returns the manifests of a Deployment and of a Service with port 80, both called name.
func Backend(name, image string, replicas int) string {
	return fmt.Sprintf(`
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  replicas: %[3]d
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: %[1]s
          image: %[2]s
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          readinessProbe: {tcpSocket: {port: 3000}}
          lifecycle: {preStop: {sleep: {seconds: 3}}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec:
  selector: {app: %[1]s}
  ports: [{name: http, port: 80, targetPort: 3000}]
---
`, name, image, replicas)
}
