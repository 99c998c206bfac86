package translate

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

func objectsWithWarnings(t *testing.T) *Objects {
	text, err := os.ReadFile("testdata/warnings.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return decodeObjects(t, string(text))
}

func indexOfRoute(o *Objects, name string) int {
	return slices.IndexFunc(o.HTTPRoutes, func(r *gatewayv1.HTTPRoute) bool { return r.Name == name })
}

func TestOnlyChangedHostsAreAnalyzed(t *testing.T) {
	o := objectsWithWarnings(t)
	var translator Translator
	translator.Translate(o)
	before := maps.Clone(translator.cache.entries)

	i := indexOfRoute(o, "behind-regex")
	o.HTTPRoutes[i] = o.HTTPRoutes[i].DeepCopy()
	slices.Reverse(o.HTTPRoutes[i].Spec.Rules)
	result := translator.Translate(o)

	analyzed := 0
	for key, entry := range translator.cache.entries {
		if _, ofHost := key.(hostKey); ofHost && before[key] != entry {
			analyzed++
		}
	}
	if analyzed != 1 {
		t.Errorf("analyzed %d hosts, want 1", analyzed)
	}
	if got := describe(result); strings.Contains(got, "regexes.example/") {
		t.Errorf("the warning outlasts its cause:\n%s", got)
	}
}

func TestWarningsOfIngresses(t *testing.T) {
	for name, want := range map[string]string{
		"newer":    "go to rule 0 of HTTPRoute older",
		"wildcard": "does not apply to open.wild.example",
		"parser":   "no path matches",
	} {
		o := objectsWithWarnings(t)
		i := indexOfRoute(o, name)
		route := &IngressRoute{HTTPRoute: o.HTTPRoutes[i].DeepCopy()}
		for _, rule := range route.Spec.Rules {
			path, _ := pathOf(&rule.Matches[0])
			action := IngressAction{Options: Options{
				"backends": []any{Options{"kubernetes": "app/web", "port": "http"}},
				"ip":       Options{"allow": []string{"192.0.2.0/24"}},
			}}
			route.Rules = append(route.Rules,
				IngressRule{Name: "0", Match: path.kind, Path: path.path, Actions: []IngressAction{action}})
		}
		route.Spec.Rules = nil
		o.IngressRoutes = []*IngressRoute{route}
		o.HTTPRoutes = slices.Delete(o.HTTPRoutes, i, i+1)

		got := new(Translator).Translate(o).IngressProblems[types.NamespacedName{Namespace: "app", Name: name}]
		if !strings.Contains(strings.Join(got, "\n"), want) {
			t.Errorf("%s: problems = %q, want %q", name, got, want)
		}
	}
}
