package ingress

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/nginx"
)

// CopyName is the name of the ConfigMap with the last readable settings of ingress-nginx. It keeps
// the Ingresses served when ingress-nginx is uninstalled, also after a change of the leader.
const CopyName = "pyserve-nginx-config"

// servedKey is the key of the copy's BinaryData that holds a servedSet.
const servedKey = "served.json"

// servedSet describes the Ingresses of other controllers' classes that existed while the settings
// were readable.
type servedSet struct {
	Classes []string    `json:"classes"`
	Newest  metav1.Time `json:"newest"`
	UIDs    []types.UID `json:"uids"` // of those created at Newest, which has only whole seconds
}

func (s *servedSet) has(r *Report) bool {
	created := r.Ingress.CreationTimestamp
	return slices.Contains(s.Classes, r.class) &&
		(created.Before(&s.Newest) || slices.Contains(s.UIDs, r.Ingress.UID))
}

// globalSettings follows the ConfigMap of ingress-nginx.
type globalSettings struct {
	settings   *nginx.Settings
	source     *corev1.ConfigMap // of settings; nil for the defaults
	served     servedSet
	unreadable string             // the name of the ConfigMap, if it is missing
	owner      *gatewayv1.Gateway // of the copy; nil if it does not exist
	stored     *corev1.ConfigMap  // the copy in the cluster, or nil
}

// update reads the settings. reports are sorted by age.
func (g *globalSettings) update(c *Config, reports []Report, lookup nginx.Lookup) {
	if c.Compatibility != Nginx {
		g.settings = cmp.Or(g.settings, &nginx.Settings{})
		return
	}

	source := g.source
	if namespace, name, _ := strings.Cut(c.NginxConfig, "/"); c.hasNginxConfig() {
		g.stored, _ = lookup("ConfigMap", c.Gateway.Namespace, CopyName).(*corev1.ConfigMap)
		original, readable := lookup("ConfigMap", namespace, name).(*corev1.ConfigMap)
		g.unreadable = c.NginxConfig
		switch {
		case readable:
			source, g.served, g.unreadable = original, newServedSet(reports), ""
		case source == nil && g.stored != nil &&
			json.Unmarshal(g.stored.BinaryData[servedKey], &g.served) == nil:
			source = g.stored
		}
	}

	// New settings convert every Ingress again, so a change of the metadata must not cause them.
	if g.settings == nil || source != g.source && (g.source == nil || !sameSettings(source, g.source)) {
		g.settings = nginx.ReadSettings(source,
			nginx.Flags{SSLPassthrough: c.SSLPassthrough, Incomplete: c.Incomplete})
	}
	g.source = source
}

func sameSettings(a, b *corev1.ConfigMap) bool {
	return maps.Equal(a.Data, b.Data) &&
		a.Annotations[nginx.IgnoreAnnotation] == b.Annotations[nginx.IgnoreAnnotation]
}

func newServedSet(reports []Report) (s servedSet) {
	for _, r := range reports {
		if !r.foreign {
			continue
		}
		if !slices.Contains(s.Classes, r.class) {
			s.Classes = append(s.Classes, r.class)
		}
		if created := r.Ingress.CreationTimestamp; !created.Equal(&s.Newest) {
			s.Newest, s.UIDs = created, nil
		}
		s.UIDs = append(s.UIDs, r.Ingress.UID)
	}
	return s
}

// refusal returns why an Ingress must not be served for lack of the settings, or "".
func (g *globalSettings) refusal(r *Report) string {
	if g.unreadable == "" || !r.foreign || g.served.has(r) || g.source != nil && isSolver(r.Ingress) {
		return ""
	}
	return "the ConfigMap " + g.unreadable + " does not exist, and its settings may restrict access; " +
		"restore it, or change the chart value ingress.nginxConfig"
}

// isSolver reports whether an Ingress only answers ACME challenges, which served Ingresses need for
// their renewals.
func isSolver(in *networkingv1.Ingress) bool {
	isOther := func(p networkingv1.HTTPIngressPath) bool {
		return !strings.HasPrefix(p.Path, nginx.ChallengePath+"/")
	}
	return in.Spec.DefaultBackend == nil &&
		!slices.ContainsFunc(in.Spec.Rules, func(rule networkingv1.IngressRule) bool {
			return rule.HTTP == nil || slices.ContainsFunc(rule.HTTP.Paths, isOther)
		})
}

func (g *globalSettings) warn(r *Report) {
	switch {
	case g.unreadable == "" || r.converted.refused:
	case g.source == nil:
		r.warnf(ReasonNotFound, "the ConfigMap %s of ingress.nginxConfig does not exist, so the "+
			"default settings apply", g.unreadable)
	default:
		r.warnf(ReasonNotFound, "the ConfigMap %s of ingress.nginxConfig does not exist, so its "+
			"last settings apply", g.unreadable)
	}
}

// Settings returns the global settings of the last conversion.
func (c *Converter) Settings() *nginx.Settings { return c.global.settings }

// CopyUpdate returns the ConfigMap [CopyName] if it must be created or updated after the last
// conversion, or nil.
func (c *Converter) CopyUpdate() *corev1.ConfigMap {
	g := &c.global
	if g.source == nil || g.owner == nil {
		return nil
	}
	served, _ := json.Marshal(g.served) // these types always convert
	if g.stored != nil && sameSettings(g.source, g.stored) &&
		string(g.stored.BinaryData[servedKey]) == string(served) {
		return nil
	}

	update := &corev1.ConfigMap{Data: g.source.Data, BinaryData: map[string][]byte{servedKey: served}}
	update.Namespace, update.Name = c.Config.Gateway.Namespace, CopyName
	update.OwnerReferences = []metav1.OwnerReference{{
		APIVersion: gatewayv1.GroupVersion.String(), Kind: "Gateway", Name: g.owner.Name, UID: g.owner.UID,
	}}
	if ignored := g.source.Annotations[nginx.IgnoreAnnotation]; ignored != "" {
		update.Annotations = map[string]string{nginx.IgnoreAnnotation: ignored}
	}
	if g.stored != nil {
		update.UID, update.ResourceVersion = g.stored.UID, g.stored.ResourceVersion
	}
	return update
}
