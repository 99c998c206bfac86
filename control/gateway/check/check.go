// Package check predicts what PyServe does with the Ingresses of ingress-nginx. It runs the
// controller's own conversion, and changes nothing.
package check

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// The results for an Ingress.
const (
	Same    = "same"
	Differs = "differs"
	Refused = "refused"
)

// Options override what Run finds among the objects.
type Options struct {
	NginxConfig string // NAMESPACE/NAME or "none"
}

// Report is the result of a check.
type Report struct {
	Ingresses []Ingress `json:"ingresses"`
	Notes     []string  `json:"notes"`
	// Values has the chart's values for each installation of ingress-nginx.
	Values []*Values `json:"values"`
}

// Ingress is the result for one Ingress.
type Ingress struct {
	Namespace string   `json:"namespace"`
	Name      string   `json:"name"`
	Result    string   `json:"result"`
	Notes     []string `json:"notes"`
}

// run holds the state of one Run call.
type run struct {
	Options
	objects   *Objects
	installed *ingress.Config // nil unless PyServe is installed with compatibility
	report    *Report
}

// Run checks the Ingresses among the objects.
func Run(objects *Objects, options Options) (*Report, error) {
	r := &run{Options: options, objects: objects}
	r.report = &Report{
		Ingresses: []Ingress{}, Notes: append([]string{}, objects.notes...), Values: []*Values{},
	}
	controllers, installed := findControllers(objects)
	r.installed = installed
	controllers, others := assign(objects, controllers, installed)

	if others > 0 {
		r.notef("Not checked: %s of other controllers, or without a class.",
			visible.Count(others, "Ingress object"))
	}
	if len(controllers) > 1 {
		r.notef("There are %d installations of ingress-nginx, and a cluster has one of PyServe. "+
			"Each has its own values below.", len(controllers))
	}
	r.noteAddresses(controllers)
	for _, c := range controllers {
		r.checkController(c)
	}
	if objects.incomplete {
		r.notef("Services, Secrets and ConfigMaps that could not be read are assumed to exist, " +
			"and to be valid.")
	}

	slices.SortFunc(r.report.Ingresses, func(a, b Ingress) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return r.report, objects.err
}

func (r *run) notef(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(r.report.Notes, note) {
		r.report.Notes = append(r.report.Notes, note)
	}
}

func (r *run) checkController(c *controller) {
	if flag := c.unsupportedFlag(); flag != "" {
		reason := fmt.Sprintf("ingress-nginx runs with --%s=%s. PyServe has no such setting, and "+
			"would serve "+
			"other objects or read other annotations", flag, c.flags[flag])
		for _, in := range c.ingresses {
			r.report.Ingresses = append(r.report.Ingresses,
				Ingress{in.Namespace, in.Name, Refused, []string{reason}})
		}
		r.notef("%s.", reason)
		return
	}
	if c.podLabels == nil {
		r.notef("No pod of ingress-nginx was found, so its default flags are assumed.")
	}

	values := r.values(c)
	if c.podLabels != nil || r.installed == nil { // after a migration, PyServe's own values are the right ones
		r.report.Values = append(r.report.Values, values)
	}
	r.noteStreams(c)

	config := values.Ingress.Config
	if r.installed != nil {
		config = *r.installed
		config.NginxConfig = cmp.Or(r.NginxConfig, config.NginxConfig, values.Ingress.NginxConfig)
		r.notef("PyServe is installed with ingress.compatibility: nginx, so the results are for " +
			"its current values.")
	}
	wasIncomplete := r.objects.incomplete
	results := r.predict(c, config)
	if r.objects.incomplete && !wasIncomplete { // access to an object was denied
		results = r.predict(c, config)
	}
	r.report.Ingresses = append(r.report.Ingresses, results...)
}

// predict converts and translates the controller's Ingresses.
func (r *run) predict(c *controller, config ingress.Config) (results []Ingress) {
	config.Classes, config.WatchIngressWithoutClass = nil, true
	for _, in := range c.ingresses {
		if class := ingress.ClassOf(in); !slices.Contains(config.Classes, class) {
			config.Classes = append(config.Classes, class)
		}
	}
	config.Gateway = types.NamespacedName{
		Namespace: cmp.Or(config.Gateway.Namespace, "pyserve-system"), Name: "ingress",
	}
	config.Incomplete = r.objects.incomplete
	if namespace, name, ok := strings.Cut(config.NginxConfig, "/"); ok &&
		r.objects.lookup("ConfigMap", namespace, name) == nil &&
		r.objects.incomplete {
		r.notef("The ConfigMap %s could not be read, so the default settings are assumed.",
			config.NginxConfig)
		config.NginxConfig = "none"
	}

	converter := &ingress.Converter{Config: config}
	objects := gatewayObjects(config.Gateway)
	reports := converter.Convert(objects, nil, c.ingresses, r.objects.lookup)
	objects.Lookup = r.objects.lookup
	translated := new(translate.Translator).Translate(objects)
	if unread := converter.Settings().Unread; len(unread) > 0 {
		r.notef("These settings of %s have no effect on PyServe: %s.", config.NginxConfig,
			strings.Join(unread, ", "))
	}

	if err := translated.Gateways[0].Err; err != nil {
		r.objects.err = cmp.Or(r.objects.err,
			fmt.Errorf("the Ingresses cannot be served together: %w", err))
	}

	for _, report := range reports {
		result := r.describe(report, translated)
		if c.isSet("disable-catch-all") && report.Ingress.Spec.DefaultBackend != nil &&
			result.Result != Refused {
			result.Result = Differs
			result.Notes = append(result.Notes,
				"PyServe serves it, but ingress-nginx does not, because of "+
					"its defaultBackend and --disable-catch-all")
		}
		results = append(results, result)
	}
	return results
}

// gatewayObjects returns the chart's Gateway for Ingresses.
func gatewayObjects(name types.NamespacedName) *translate.Objects {
	class := &gatewayv1.GatewayClass{ObjectMeta: metav1.ObjectMeta{Name: "pyserve"}}
	class.Spec.ControllerName = translate.ControllerName

	gateway := &gatewayv1.Gateway{ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name}}
	gateway.Spec.GatewayClassName = "pyserve"
	gateway.Spec.Listeners = []gatewayv1.Listener{
		{Name: "http", Port: 80, Protocol: gatewayv1.HTTPProtocolType},
		{Name: "https", Port: 443, Protocol: gatewayv1.HTTPSProtocolType, TLS: &gatewayv1.ListenerTLSConfig{
			Options: map[gatewayv1.AnnotationKey]gatewayv1.AnnotationValue{
				translate.IngressCertificatesOption: "true",
			},
		}},
	}
	return &translate.Objects{
		GatewayClasses: []*gatewayv1.GatewayClass{class}, Gateways: []*gatewayv1.Gateway{gateway},
		Proxies: map[types.NamespacedName]translate.Proxies{},
	}
}

func (r *run) describe(report ingress.Report, translated *translate.Result) Ingress {
	in := report.Ingress
	result := Ingress{Namespace: in.Namespace, Name: in.Name, Result: Same, Notes: []string{}}
	for _, w := range report.Warnings(translated) {
		if w.Reason == ingress.ReasonNotFound && r.objects.incomplete {
			continue
		}
		result.Notes = append(result.Notes, w.Message)
		if w.Reason == ingress.ReasonDiffers {
			result.Result = Differs
		}
	}
	if service := r.externalNameService(in); r.installed == nil && service != "" {
		result.Notes = append(result.Notes, "the ExternalName Service "+service+
			" is served only with the chart value ingress.externalNames")
	}

	name := types.NamespacedName{Namespace: in.Namespace, Name: in.Name}
	if report.IsRefused() || translated.IngressFailures[name] {
		result.Result = Refused
	}
	return result
}

// HasRefusals reports whether any Ingress is refused.
func (r *Report) HasRefusals() bool {
	return slices.ContainsFunc(r.Ingresses, func(in Ingress) bool { return in.Result == Refused })
}

// WriteText writes the report for a person.
func (r *Report) WriteText(w io.Writer) error {
	var b strings.Builder
	counts := map[string]int{}
	for _, result := range []string{Same, Differs, Refused} {
		for _, in := range r.Ingresses {
			if in.Result != result {
				continue
			}
			counts[result]++
			fmt.Fprintf(&b, "%-8s %s\n", in.Result, visible.Text(in.Namespace+"/"+in.Name))
			for _, note := range in.Notes {
				fmt.Fprintf(&b, "         - %s\n", visible.Text(note))
			}
		}
	}
	if len(r.Ingresses) == 0 {
		b.WriteString("No Ingress of ingress-nginx was found.\n")
	} else {
		fmt.Fprintf(&b, "\n%d same, %d with differences, %d refused\n", counts[Same],
			counts[Differs], counts[Refused])
	}

	if len(r.Notes) > 0 {
		b.WriteString("\nNotes:\n")
	}
	for _, note := range r.Notes {
		fmt.Fprintf(&b, "- %s\n", visible.Text(note))
	}
	for _, values := range r.Values {
		text, err := yaml.Marshal(values)
		if err != nil {
			return err
		}
		fmt.Fprintf(&b, "\n# Values for the chart. Install with nodes.service.type=ClusterIP "+
			"first.\n%s", text)
	}
	_, err := io.WriteString(w, b.String())
	return err
}
