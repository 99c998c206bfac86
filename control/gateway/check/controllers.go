package check

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// This file finds the installations of ingress-nginx and of PyServe.

// templateOf returns the pods' description of a workload, or nil for another object.
func templateOf(o metav1.Object) *corev1.PodTemplateSpec {
	switch o := o.(type) {
	case *corev1.Pod:
		return &corev1.PodTemplateSpec{ObjectMeta: o.ObjectMeta, Spec: o.Spec}
	case *appsv1.Deployment:
		return &o.Spec.Template
	case *appsv1.DaemonSet:
		return &o.Spec.Template
	}
	return nil
}

func findContainer(t *corev1.PodTemplateSpec, matches func(corev1.Container) bool) *corev1.Container {
	if i := slices.IndexFunc(t.Spec.Containers, matches); i >= 0 {
		return &t.Spec.Containers[i]
	}
	return nil
}

func runs(c corev1.Container, program string) bool {
	return slices.ContainsFunc(slices.Concat(c.Command, c.Args), func(arg string) bool {
		return strings.HasSuffix("/"+arg, "/"+program)
	})
}

func nginxContainer(t *corev1.PodTemplateSpec) *corev1.Container {
	labeled := t.Labels["app.kubernetes.io/name"] == "ingress-nginx" &&
		t.Labels["app.kubernetes.io/component"] == "controller"
	return findContainer(t, func(c corev1.Container) bool {
		return runs(c, "nginx-ingress-controller") ||
			strings.Contains(c.Image, "ingress-nginx/controller") ||
			labeled && (c.Name == "controller" || len(t.Spec.Containers) == 1)
	})
}

func ownContainer(t *corev1.PodTemplateSpec) *corev1.Container {
	return findContainer(t, func(c corev1.Container) bool { return runs(c, "pyserve-gateway") })
}

// controller is an installation of ingress-nginx.
type controller struct {
	namespace string
	podLabels map[string]string // nil if no pod was found
	flags     map[string]string
	ingresses []*networkingv1.Ingress
	// classes has the classes that it is known to serve, which the Ingresses in manifests may lack.
	classes []string
}

func newController(namespace string, t *corev1.PodTemplateSpec) *controller {
	c := &controller{namespace: namespace, podLabels: map[string]string{}, flags: map[string]string{}}
	if t.Labels != nil {
		c.podLabels = t.Labels
	}
	container := nginxContainer(t)
	variables := []string{"$(POD_NAMESPACE)", namespace}
	for _, v := range container.Env {
		if v.ValueFrom == nil {
			variables = append(variables, "$("+v.Name+")", v.Value)
		}
	}

	args := slices.Concat(container.Command, container.Args)
	for i, arg := range args {
		arg, isFlag := strings.CutPrefix(arg, "--")
		name, value, hasValue := strings.Cut(arg, "=")
		if !hasValue && i+1 < len(args) && !strings.HasPrefix(args[i+1], "-") {
			value = args[i+1]
		} else if !hasValue {
			value = "true"
		}
		if isFlag {
			c.flags[name] = strings.NewReplacer(variables...).Replace(value)
		}
	}
	return c
}

func (c *controller) isSet(flag string) bool {
	set, _ := strconv.ParseBool(c.flags[flag])
	return set
}

func (c *controller) id() string { return cmp.Or(c.flags["controller-class"], "k8s.io/ingress-nginx") }

// serves reports whether the controller serves an Ingress. owner is the controller of its
// IngressClass, or "".
func (c *controller) serves(in *networkingv1.Ingress, owner string) bool {
	class := ingress.ClassOf(in)
	if class == "" {
		return c.isSet("watch-ingress-without-class")
	}
	byName := owner == "" || in.Spec.IngressClassName == nil
	return owner == c.id() || byName && class == cmp.Or(c.flags["ingress-class"], "nginx")
}

func hasAnnotations(in *networkingv1.Ingress) bool {
	for name := range in.Annotations {
		if strings.HasPrefix(name, nginx.Prefix) {
			return true
		}
	}
	return false
}

// unsupportedFlag returns a flag that changes which objects or annotations count, or "".
func (c *controller) unsupportedFlag() string {
	if prefix := c.flags["annotations-prefix"]; prefix != "" && prefix+"/" != nginx.Prefix {
		return "annotations-prefix"
	}
	for _, flag := range []string{"watch-namespace", "watch-namespace-selector"} {
		if c.flags[flag] != "" {
			return flag
		}
	}
	return ""
}

// findControllers returns the installations of ingress-nginx, and the values of PyServe's chart or nil.
func findControllers(o *Objects) (controllers []*controller, installed *ingress.Config) {
	var workloads []metav1.Object
	for _, pod := range all[*corev1.Pod](o) { // first, because they show what runs now
		if pod.DeletionTimestamp == nil {
			workloads = append(workloads, pod)
		}
	}
	for _, d := range all[*appsv1.DaemonSet](o) {
		workloads = append(workloads, d)
	}
	for _, d := range all[*appsv1.Deployment](o) {
		workloads = append(workloads, d)
	}

	for _, w := range workloads {
		if own := ownContainer(templateOf(w)); own != nil {
			installed = installedConfig(own, w.GetNamespace()) // the Deployment is last, and has the newest
			continue
		}
		found := newController(w.GetNamespace(), templateOf(w))
		if !slices.ContainsFunc(controllers, func(c *controller) bool {
			return c.namespace == found.namespace && c.id() == found.id()
		}) {
			controllers = append(controllers, found)
		}
	}
	return controllers, installed
}

func installedConfig(c *corev1.Container, namespace string) *ingress.Config {
	for _, v := range c.Env {
		if v.Name == "PYSERVE_INGRESS_CONFIG" {
			if config, err := ingress.ParseConfig(v.Value, namespace); err == nil {
				return config
			}
		}
	}
	return nil
}

// assign gives each Ingress to the installation that serves it. It adds one with unknown flags for
// those of ingress-nginx or PyServe that have none, and returns the number of other Ingresses.
func assign(
	o *Objects, controllers []*controller, installed *ingress.Config,
) (_ []*controller, others int) {
	owners := map[string]string{}
	for _, class := range all[*networkingv1.IngressClass](o) {
		owners[class.Name] = class.Spec.Controller
	}
	installed = cmp.Or(installed, &ingress.Config{})
	if len(controllers) == 0 {
		controllers = []*controller{{}}
	}

	for _, in := range all[*networkingv1.Ingress](o) {
		class := ingress.ClassOf(in)
		owner, hasClass := owners[class]
		i := slices.IndexFunc(controllers, func(c *controller) bool { return c.serves(in, owner) })
		isNginx := i >= 0 || strings.Contains(owner, "ingress-nginx") ||
			slices.Contains(installed.Classes, class)
		isOwn := owner == translate.ControllerName || class == "" && installed.WatchIngressWithoutClass
		// Manifests may lack the IngressClass, and get the default class when they are applied.
		isLikely := o.get == nil && !hasClass && (class == "" || class == "pyserve" ||
			controllers[0].podLabels == nil && (strings.Contains(class, "nginx") || hasAnnotations(in)))
		if !isNginx && !isOwn && !isLikely {
			others++
			continue
		}

		c := controllers[max(i, 0)]
		c.ingresses = append(c.ingresses, in)
		if isNginx && class != "" && !slices.Contains(c.classes, class) {
			c.classes = append(c.classes, class)
		}
	}
	return controllers, others
}
