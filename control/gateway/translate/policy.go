package translate

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/teams"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxPolicyBytes limits the text of a policy, which the config repeats for each match of a rule.
const maxPolicyBytes = 16 << 10

// deniedOptions are the route options that concern the match or the backends, with their alternatives. A policy can set
// every other option that a team can.
var deniedOptions = map[string]string{
	"respond": "backendRefs", "files": "backendRefs", "redirect": "a RequestRedirect filter",
	"mirror": "a RequestMirror filter", "tls": "a BackendTLSPolicy",
	"strip_path": "a URLRewrite filter",
}

// policyOptions returns the route options in a ConfigMap, and the files that they reference, which it adds to
// sources. secret and service return an object of the ConfigMap's namespace, or nil. The error never contains
// a password, key or hash.
func policyOptions(cm *corev1.ConfigMap, sources Sources, secret func(name string) *corev1.Secret,
	service func(name string) *corev1.Service) (options map[string]any, files map[string][]byte, err error) {
	tree, err := policyTree(cm)
	if err != nil {
		return nil, nil, err
	}
	isText, fileValues := inspectPolicy(tree)
	contents := make(map[string][]byte)
	for _, v := range fileValues {
		if contents[v.Node.Value], err = secretFile(v.Node.Value, cm.Namespace, secret); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", strings.TrimPrefix(v.Step.String(), "server.defaults."), err)
		}
	}
	if err := checkPolicy(jsonValue(tree, isText).(map[string]any), contents, cm.Namespace, service); err != nil {
		return nil, nil, err
	}
	files = make(map[string][]byte)
	for _, v := range fileValues {
		content := contents[v.Node.Value]
		sources[fileName(content)] = cm.Namespace + "/" + path.Dir(v.Node.Value)
		v.Node.Value = fileName(content) + path.Ext(v.Node.Value) // the extension is an error page's type
		files[v.Node.Value] = content
	}
	return jsonValue(tree, isText).(map[string]any), files, nil
}

// policyTree returns a ConfigMap's options as one mapping. A key is either an option, or a file such as policy.yaml that
// contains options.
func policyTree(cm *corev1.ConfigMap) (*yaml.Node, error) {
	texts := make(map[string][]byte)
	maps.Copy(texts, cm.BinaryData) // where kubectl puts UTF-16 files
	for key, text := range cm.Data {
		texts[key] = []byte(text)
	}
	tree, size := mappingNode(), 0
	for _, key := range slices.Sorted(maps.Keys(texts)) {
		if size += len(texts[key]); size > maxPolicyBytes {
			return nil, fmt.Errorf("larger than %d KiB: move lists of addresses to a Secret", maxPolicyBytes>>10)
		}
		node, err := parsePolicyText(texts[key])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", key, err)
		}
		isOption := func(n *yaml.Node) bool { return slices.Contains(optionNames, n.Value) }
		if slices.Contains(optionNames, key) || node.Kind != yaml.MappingNode ||
			path.Ext(key) == "" && !slices.ContainsFunc(node.Content, isOption) {
			node = mappingNode(stringNode(key), node)
		}
		for name, value := range syntax.Pairs(node) {
			switch err := checkOptionName(name.Value); {
			case err != nil:
				return nil, err
			case syntax.IsNull(value):
				return nil, fmt.Errorf("%s: missing value", name.Value)
			case syntax.Value{Node: tree}.Has(name.Value):
				return nil, fmt.Errorf("%s is set in two keys: keep only one", name.Value)
			}
			tree.Content = append(tree.Content, name, value)
		}
	}
	if len(tree.Content) == 0 { // it may have lost its auth by mistake
		return nil, errors.New("no route options: add one to data, or remove the filter")
	}
	return tree, nil
}

func parsePolicyText(text []byte) (*yaml.Node, error) {
	if probe := new(yaml.Node); yaml.Unmarshal(text, probe) == nil && probe.IsZero() {
		return nil, errors.New("missing value")
	}
	root, problems := syntax.ParseText(text)
	switch {
	case problems != nil:
	case hasAlias(root): // aliases would circumvent maxPolicyBytes
		return nil, errors.New("YAML aliases are not supported")
	default:
		var r syntax.Reader
		syntax.CheckTree(&r, root)
		problems = r.Problems()
	}
	for _, p := range problems {
		if !p.Warning {
			return nil, fmt.Errorf("line %d: %s", p.Line, p.Message)
		}
	}
	return root, nil
}

func hasAlias(n *yaml.Node) bool {
	return n.Kind == yaml.AliasNode || slices.ContainsFunc(n.Content, hasAlias)
}

func mappingNode(content ...*yaml.Node) *yaml.Node {
	return &yaml.Node{Kind: yaml.MappingNode, Tag: "!!map", Line: 1, Content: content}
}

func stringNode(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: syntax.StringTag, Line: 1, Value: text}
}

// optionNames are the keys of a route that select neither requests nor backends.
var optionNames = func() (names []string) {
	for _, o := range slices.Concat(model.RouteOptions, model.PoolOptions) {
		names = append(names, o.Name)
	}
	return names
}()

func checkOptionName(name string) error {
	if alternative, ok := deniedOptions[name]; ok {
		return fmt.Errorf("%s is not allowed in a policy: use %s", name, alternative)
	}
	if slices.Contains(optionNames, name) {
		return nil
	}
	advice := "a policy has options such as auth or rate_limit, and cannot change matches or backends"
	if guess := visible.Nearest(name, optionNames); guess != "" {
		advice = "did you mean " + guess + "?"
	}
	return fmt.Errorf("%s is not a route option: %s", visible.Quote(name), advice)
}

// inspectPolicy asks the parser which scalars it reads as text, and which of them name files.
func inspectPolicy(options *yaml.Node) (isText map[*yaml.Node]bool, files []syntax.Value) {
	isText = make(map[*yaml.Node]bool)
	tree := mappingNode(stringNode("server"), mappingNode(stringNode("defaults"), options))
	config.Inspect(tree, func(v syntax.Value, as syntax.Reading) {
		isText[v.Node] = true
		if as == syntax.AsPath && !slices.ContainsFunc(files, func(f syntax.Value) bool { return f.Node == v.Node }) {
			files = append(files, v)
		}
	}, nil)
	return isText, files
}

// jsonValue converts YAML to values whose JSON the parser reads in the same way. Numbers become strings, which the parser
// also accepts, so that a client ID such as 1.10 keeps its digits.
func jsonValue(n *yaml.Node, isText map[*yaml.Node]bool) any {
	switch {
	case n.Kind == yaml.MappingNode:
		mapping := make(map[string]any)
		for name, value := range syntax.Pairs(n) {
			mapping[name.Value] = jsonValue(value, isText)
		}
		return mapping
	case n.Kind == yaml.SequenceNode:
		list := make([]any, len(n.Content))
		for i, item := range n.Content {
			list[i] = jsonValue(item, isText)
		}
		return list
	case syntax.IsNull(n):
		return nil
	case n.Tag == syntax.BoolTag || !isText[n]:
		if value, ok := new(syntax.Reader).Bool(syntax.Value{Node: n}); ok {
			return value
		}
	}
	return n.Value
}

// secretFile returns the content of the file SECRET/KEY.
func secretFile(file, namespace string, secret func(name string) *corev1.Secret) ([]byte, error) {
	name, key, _ := strings.Cut(file, "/")
	if validation.IsDNS1123Subdomain(name) != nil || validation.IsConfigMapKey(key) != nil {
		// The value is not quoted, because it may be the secret itself.
		return nil, fmt.Errorf("must be SECRET/KEY, a key of a Secret in the namespace %s", namespace)
	}
	s := secret(name)
	if s == nil {
		return nil, fmt.Errorf("the Secret %s/%s does not exist", namespace, name)
	}
	if IsReservedSecret(s) {
		return nil, fmt.Errorf("the Secret %s/%s belongs to a Gateway or a service account", namespace, name)
	}
	content, ok := s.Data[key]
	if !ok {
		return nil, fmt.Errorf("the Secret %s/%s has no key %s", namespace, name, key)
	}
	return content, nil
}

// IsReservedSecret reports whether routes must not read a Secret. A Gateway's keys also protect the
// sessions of other namespaces.
func IsReservedSecret(s *corev1.Secret) bool {
	isGateway := func(o metav1.OwnerReference) bool { return o.Kind == "Gateway" }
	return slices.ContainsFunc(s.OwnerReferences, isGateway) ||
		s.Type == corev1.SecretTypeServiceAccountToken
}

// checkPolicy validates options as those of a team's route. It modifies options.
func checkPolicy(options map[string]any, files map[string][]byte, namespace string,
	service func(name string) *corev1.Service) error {
	const name = "policy"
	grant := teams.Grant{Hosts: []string{"policy.invalid"}, Allow: []string{"kubernetes:policy/backend"}}
	options["name"], options["hosts"] = name, grant.Hosts
	options["backends"] = []any{map[string]string{"kubernetes": "policy/backend"}}
	text, err := json.Marshal(map[string]any{"server": map[string]any{"reverse_proxy": []any{options}}})
	if err != nil {
		return err
	}
	readsEnvironment := false
	resources, problems := config.Parse(text, func(file string) ([]byte, error) {
		if content, ok := files[file]; ok {
			return content, nil
		}
		_, isVariable := config.EnvSecret(file)
		readsEnvironment = readsEnvironment || isVariable
		return nil, errors.New("not a key of a Secret")
	}, config.ForTeam)
	if readsEnvironment {
		return errors.New("{env: NAME} is not allowed in a policy: use {file: SECRET/KEY}")
	}
	for _, p := range problems {
		if !p.Warning {
			_, key, _ := strings.Cut(p.Path, "].")
			return errors.New(strings.TrimPrefix(key+": "+p.Message, ": "))
		}
	}
	var nodes teams.Cluster
	nodes.AddManagement(fmt.Sprintf(":%d", AdminPort))
	nodes.AddManagement(fmt.Sprintf(":%d", GossipPort))
	if problems := teams.Check(&teams.Config{Resources: resources}, grant, &nodes); len(problems) > 0 {
		return errors.New(problems[0].Message)
	}
	auth := resources.Routes[name].GetAuth()
	unverified := auth.GetForward().GetInsecureSkipVerify()
	for key, address := range authURLs(auth) {
		if address != "" { // at most one is set
			if err := checkPolicyURL(address, unverified, namespace, service); err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
		}
	}
	return nil
}

func authURLs(auth *resourcev1.Auth) map[string]string {
	return map[string]string{
		"auth.forward.url": auth.GetForward().GetUrl(), "auth.oidc.discovery_url": auth.GetOidc().GetDiscoveryUrl(),
		"auth.jwt.jwks_url": auth.GetJwt().GetJwksUrl(), "auth.jwt.discovery_url": auth.GetJwt().GetDiscoveryUrl(),
	}
}

// checkPolicyURL accepts a Service of the namespace, or an HTTPS server outside the cluster. Any name could resolve to
// another namespace's pod, but that pod would lack a publicly trusted certificate for the name.
func checkPolicyURL(address string, unverified bool, namespace string,
	service func(name string) *corev1.Service) error {
	u, err := url.Parse(address)
	if err != nil {
		return errors.New("invalid URL")
	}
	host := strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
	local, isLocal := strings.CutSuffix(host, ".cluster.local")
	if name, ok := strings.CutSuffix(local, "."+namespace+".svc"); ok {
		switch s := service(name); {
		case s == nil:
			return fmt.Errorf("the Service %s/%s does not exist", namespace, name)
		case s.Spec.Type == corev1.ServiceTypeExternalName:
			return fmt.Errorf("the Service %s/%s is an ExternalName: use the server's https:// URL", namespace, name)
		}
		return nil
	}
	if unverified {
		return fmt.Errorf("insecure_skip_verify requires a Service of this namespace, as in "+
			"https://NAME.%s.svc:PORT",
			namespace)
	}
	_, notIP := netip.ParseAddr(host)
	if u.Scheme != "https" || notIP == nil || isLocal || strings.HasSuffix(host, ".svc") || !strings.Contains(host, ".") {
		return fmt.Errorf("%s://%s is not allowed: use a Service of this namespace, as in http://NAME.%s.svc:PORT, "+
			"or https:// with a public host name", u.Scheme, u.Host, namespace)
	}
	return nil
}
