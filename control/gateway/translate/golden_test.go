package translate

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

var updateGolden = flag.Bool("update", false, "rewrite the golden files")

var (
	// routingLine is a comment with a request to the first Gateway, and its expected outcome.
	routingLine = regexp.MustCompile(`(?m)^# (.+) => (.+)$`)
	contentHash = regexp.MustCompile(`sha256-[0-9a-f]+`)
)

// TestGolden translates testdata/*.yaml. It compares the configs and statuses with the golden files, and lets a node
// route the requests in each file's comments.
func TestGolden(t *testing.T) {
	inputs, err := filepath.Glob("testdata/*.yaml")
	if len(inputs) == 0 {
		t.Fatal("no inputs:", err)
	}
	for _, input := range inputs {
		t.Run(filepath.Base(input), func(t *testing.T) {
			text, err := os.ReadFile(input)
			if err != nil {
				t.Fatal(err)
			}
			result := new(Translator).Translate(decodeObjects(t, string(text)))
			n := newTestNode(t, "127.0.0.1:0")
			for _, g := range slices.Backward(result.Gateways) {
				n.serve(t, g)
			}
			for _, line := range routingLine.FindAllStringSubmatch(string(text), -1) {
				if got := n.explain(t, line[1]); got != line[2] {
					t.Errorf("%s: got %q, want %q", line[1], got, line[2])
				}
			}
			got, golden := describe(result), strings.TrimSuffix(input, ".yaml")+".golden"
			if *updateGolden {
				if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if diff := cmp.Diff(string(want), got); diff != "" || err != nil {
				t.Errorf("%s differs (%v); run with -update if that is intended (-want +got):\n%s", golden, err, diff)
			}
		})
	}
}

// describe formats configs and statuses. It omits the conditions that are true and have no message.
func describe(r *Result) string {
	var b strings.Builder
	for _, g := range r.Gateways {
		fmt.Fprintf(&b, "%s# ports %v, files %v\n\n", g.Config(), g.Ports, slices.Sorted(maps.Keys(g.Files())))
	}
	line := func(title string, conditions []metav1.Condition) {
		fmt.Fprintln(&b, title)
		for _, c := range conditions {
			if c.Status != metav1.ConditionTrue || c.Message != "" {
				fmt.Fprintf(&b, "    %s=%s %s: %s\n", c.Type, c.Status, c.Reason, c.Message)
			}
		}
	}
	listener := func(l gatewayv1.ListenerStatus) {
		title := fmt.Sprintf("  listener %s, %d routes", l.Name, l.AttachedRoutes)
		for _, k := range l.SupportedKinds {
			title += ", " + string(k.Kind)
		}
		line(title, l.Conditions)
	}
	parent := func(ref gatewayv1.ParentReference, controller gatewayv1.GatewayController, conditions []metav1.Condition) {
		line(strings.TrimRight(fmt.Sprintf("  %s: %s %s", controller, ref.Name, ptr.Deref(ref.SectionName, "")), " "), conditions)
	}
	for _, object := range r.StatusUpdates(serving, epoch) {
		switch title := keyOf(object).String(); o := object.(type) {
		case *gatewayv1.GatewayClass:
			line("GatewayClass "+o.Name, o.Status.Conditions)
		case *gatewayv1.Gateway:
			line(fmt.Sprintf("%s, %d ListenerSets", title, *o.Status.AttachedListenerSets), o.Status.Conditions)
			for _, l := range o.Status.Listeners {
				listener(l)
			}
		case *gatewayv1.ListenerSet:
			line(title, o.Status.Conditions)
			for _, l := range o.Status.Listeners {
				listener(gatewayv1.ListenerStatus(l))
			}
		case *gatewayv1.BackendTLSPolicy:
			line(title, nil)
			for _, a := range o.Status.Ancestors {
				parent(a.AncestorRef, a.ControllerName, a.Conditions)
			}
		default:
			line(title, nil)
			for _, p := range routeStatus(o).Parents {
				parent(p.ParentRef, p.ControllerName, p.Conditions)
			}
		}
	}
	return contentHash.ReplaceAllString(b.String(), "sha256-HASH")
}
