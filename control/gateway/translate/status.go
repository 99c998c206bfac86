package translate

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// problem is the reason and message of a failed condition. It is immutable, and nil if there is no problem.
type problem struct{ reason, message string }

func problemf[R ~string](reason R, format string, args ...any) *problem {
	const maxBytes = 2048
	message := fmt.Sprintf(format, args...)
	if len(message) > maxBytes {
		message = strings.ToValidUTF8(message[:maxBytes], "") + "..."
	}
	return &problem{string(reason), message}
}

// join returns a problem with both messages and the first reason.
func (p *problem) join(other *problem) *problem {
	if p == nil || other == nil || *p == *other {
		return cmp.Or(p, other)
	}
	return problemf(p.reason, "%s; %s", p.message, other.message)
}

// in prefixes the message with its context.
func (p *problem) in(context string) *problem {
	return problemf(p.reason, "%s: %s", context, p.message)
}

// Condition types. The reason of a true Accepted, Programmed or ResolvedRefs condition equals its type.
const (
	accepted         = "Accepted"
	programmed       = "Programmed"
	resolvedRefs     = "ResolvedRefs"
	conflicted       = string(gatewayv1.ListenerConditionConflicted)
	overlappingTLS   = string(gatewayv1.ListenerConditionOverlappingTLSConfig)
	partiallyInvalid = string(gatewayv1.RouteConditionPartiallyInvalid)
	insecureFrontend = string(gatewayv1.GatewayConditionInsecureFrontendValidationMode)
)

// optionalConditions are removed when they no longer apply.
var optionalConditions = []string{conflicted, overlappingTLS, partiallyInvalid, insecureFrontend}

// trueUnless returns a condition that is false if there is a problem.
func trueUnless(kind string, p *problem) metav1.Condition {
	if p == nil {
		return metav1.Condition{Type: kind, Status: metav1.ConditionTrue, Reason: kind}
	}
	return metav1.Condition{Type: kind, Status: metav1.ConditionFalse, Reason: p.reason, Message: p.message}
}

// trueBecause returns a true condition that reports a problem.
func trueBecause(kind string, p *problem) metav1.Condition {
	return metav1.Condition{Type: kind, Status: metav1.ConditionTrue, Reason: p.reason, Message: p.message}
}

// statusSource knows the desired status of one object.
type statusSource interface {
	translated() Object
	// updated returns a copy of current with the desired status, or nil if current has it already.
	updated(current Object, w statusWriter) Object
}

type statusWriter struct {
	state      func(*Gateway) State
	now        metav1.Time
	generation int64
}

// StatusUpdate returns a copy of current with the desired status. It returns nil if current has that status already,
// is not PyServe's, or has a different generation than the translated object. now is the lastTransitionTime of the
// conditions that change.
func (r *Result) StatusUpdate(current Object, state func(*Gateway) State, now time.Time) Object {
	source := r.statuses[keyOf(current)]
	if source == nil || source.translated().GetUID() != current.GetUID() ||
		source.translated().GetGeneration() != current.GetGeneration() {
		return nil
	}
	return source.updated(current, statusWriter{state, metav1.NewTime(now), current.GetGeneration()})
}

// StatusUpdates returns the non-nil results of [Result.StatusUpdate] for the objects of the snapshot, sorted by kind
// and name.
func (r *Result) StatusUpdates(state func(*Gateway) State, now time.Time) (updates []Object) {
	for _, source := range r.statuses {
		if update := r.StatusUpdate(source.translated(), state, now); update != nil {
			updates = append(updates, update)
		}
	}
	slices.SortFunc(updates, func(a, b Object) int { return cmp.Or(cmp.Compare(keyOf(a).kind, keyOf(b).kind), compareNames(a, b)) })
	return updates
}

// merge returns the current conditions updated with the desired ones. It keeps those of other controllers.
func (w statusWriter) merge(current []metav1.Condition, desired ...metav1.Condition) []metav1.Condition {
	merged := slices.DeleteFunc(slices.Clone(current), func(c metav1.Condition) bool {
		return slices.Contains(optionalConditions, c.Type) && meta.FindStatusCondition(desired, c.Type) == nil
	})
	for _, c := range desired {
		c.ObservedGeneration, c.LastTransitionTime = w.generation, w.now
		meta.SetStatusCondition(&merged, c)
	}
	return merged
}

// mergeParents replaces PyServe's entries in a list that is shared with other controllers.
func (w statusWriter) mergeParents(current, desired []gatewayv1.RouteParentStatus, limit int,
) (merged []gatewayv1.RouteParentStatus, changed bool) {
	merged = make([]gatewayv1.RouteParentStatus, 0, len(current)) // the lists are required, so never nil
	for _, entry := range current {
		if entry.ControllerName == ControllerName {
			i := slices.IndexFunc(desired, func(d gatewayv1.RouteParentStatus) bool {
				return reflect.DeepEqual(&d.ParentRef, &entry.ParentRef)
			})
			if i < 0 {
				changed = true
				continue
			}
			conditions := w.merge(entry.Conditions, desired[i].Conditions...)
			changed = changed || !slices.Equal(conditions, entry.Conditions)
			entry.Conditions, desired = conditions, slices.Delete(desired, i, i+1)
		}
		merged = append(merged, entry)
	}
	for _, entry := range desired[:min(len(desired), max(0, limit-len(merged)))] {
		entry.ControllerName, entry.Conditions, changed = ControllerName, w.merge(nil, entry.Conditions...), true
		merged = append(merged, entry)
	}
	return merged, changed
}

// ifChanged returns updated if it differs from current.
func ifChanged(current, updated Object) Object {
	if equality.Semantic.DeepEqual(current, updated) {
		return nil
	}
	return updated
}

type classStatus struct {
	class    *gatewayv1.GatewayClass
	rejected *problem
}

func (c *classStatus) translated() Object { return c.class }

func (c *classStatus) updated(current Object, w statusWriter) Object {
	class := current.(*gatewayv1.GatewayClass).DeepCopy()
	class.Status.Conditions = w.merge(class.Status.Conditions, trueUnless(accepted, c.rejected))
	class.Status.SupportedFeatures = SupportedFeatures()
	return ifChanged(current, class)
}

func (g *gateway) translated() Object { return g.Object }

func (g *gateway) updated(current Object, w statusWriter) Object {
	object, state := current.(*gatewayv1.Gateway).DeepCopy(), w.state(g.Gateway)
	unresolved := g.unresolved
	for _, l := range g.own.listeners {
		if l.unresolved != nil {
			unresolved = unresolved.join(problemf(gatewayv1.GatewayReasonListenersNotResolved,
				"listener %s: %s", l.Name, l.unresolved.message))
		}
	}
	conditions := []metav1.Condition{
		g.own.acceptedCondition(g.rejected), trueUnless(programmed, g.notProgrammed(state)), trueUnless(resolvedRefs, unresolved),
	}
	if conditions[1].Status == metav1.ConditionTrue {
		conditions[1].Message = state.Message
	}
	sets := int32(0)
	for _, p := range append([]*parent{g.own}, g.sets...) {
		if p != g.own && p.notAccepted() == nil {
			sets++
		}
		insecure := func(l *listener) bool { return l.clientAuth != nil && l.clientAuth.mode == "unverified" }
		if slices.ContainsFunc(p.listeners, insecure) {
			conditions = append(conditions, trueBecause(insecureFrontend,
				problemf(gatewayv1.GatewayReasonConfigurationChanged, "clients without a valid certificate are admitted")))
		}
	}
	object.Status = gatewayv1.GatewayStatus{
		Addresses: state.Addresses, Conditions: w.merge(object.Status.Conditions, conditions...),
		Listeners: g.own.listenerStatuses(object.Status.Listeners, w, state), AttachedListenerSets: &sets,
	}
	return ifChanged(current, object)
}

const waitingForNodes = "waiting for the nodes to serve the config"

func (g *gateway) notProgrammed(state State) *problem {
	serves := func(p *parent) bool { return slices.ContainsFunc(p.listeners, (*listener).programmed) }
	switch {
	case g.rejected != nil:
		return problemf(gatewayv1.GatewayReasonInvalid, "%s", g.rejected.message)
	case !serves(g.own) && !slices.ContainsFunc(g.sets, serves):
		return problemf(gatewayv1.GatewayReasonInvalid, "no listener has a valid certificate")
	case state.Reason != "":
		return problemf(state.Reason, "%s", state.Message)
	case !state.Serving:
		return problemf(gatewayv1.GatewayReasonPending, "%s", cmp.Or(state.Message, waitingForNodes))
	case len(state.Addresses) == 0:
		return problemf(gatewayv1.GatewayReasonAddressNotAssigned, "%s", cmp.Or(state.Message, "the Service has no address yet"))
	}
	return nil
}

func (p *parent) acceptedCondition(rejected *problem) metav1.Condition {
	if invalid := p.invalidListeners(); rejected == nil && invalid != nil {
		return trueBecause(accepted, invalid)
	}
	return trueUnless(accepted, rejected)
}

// notAccepted returns why a ListenerSet is not accepted, or nil. It needs no certificate yet,
// because external-dns publishes only the hosts of accepted ones, and an HTTP-01 challenge needs
// that record.
func (p *parent) notAccepted() *problem {
	switch {
	case p.rejected != nil:
		return p.rejected
	case p.gateway.rejected != nil:
		return problemf(gatewayv1.ListenerSetReasonParentNotAccepted, "%s is not accepted", keyOf(p.gateway.Object))
	case slices.ContainsFunc(p.listeners, (*listener).awaitsCertificate):
		return nil
	}
	return p.servesNothing()
}

// servesNothing returns why none of a ListenerSet's listeners is programmed, or nil if one is.
func (p *parent) servesNothing() *problem {
	if slices.ContainsFunc(p.listeners, (*listener).programmed) {
		return nil
	}
	return cmp.Or(p.invalidListeners(), problemf(gatewayv1.ListenerSetReasonListenersNotValid,
		"no listener has a certificate"))
}

func (p *parent) translated() Object { return p.Object }

func (p *parent) updated(current Object, w statusWriter) Object {
	set, state := current.(*gatewayv1.ListenerSet).DeepCopy(), w.state(p.gateway.Gateway)
	rejected := p.notAccepted()
	pending := cmp.Or(rejected, p.servesNothing())
	if pending == nil && p.gateway.notProgrammed(state) != nil {
		pending = problemf("ParentNotProgrammed", "%s is not programmed", keyOf(p.gateway.Object))
	}
	var listeners []gatewayv1.ListenerStatus
	for _, l := range set.Status.Listeners {
		listeners = append(listeners, gatewayv1.ListenerStatus(l))
	}
	set.Status = gatewayv1.ListenerSetStatus{
		Conditions: w.merge(set.Status.Conditions, p.acceptedCondition(rejected), trueUnless(programmed, pending)),
	}
	for _, l := range p.listenerStatuses(listeners, w, state) {
		set.Status.Listeners = append(set.Status.Listeners, gatewayv1.ListenerEntryStatus(l))
	}
	return ifChanged(current, set)
}

func (p *parent) listenerStatuses(current []gatewayv1.ListenerStatus, w statusWriter, state State,
) (all []gatewayv1.ListenerStatus) {
	for _, l := range p.listeners {
		var pending *problem
		switch cause := cmp.Or(l.rejected, p.gateway.rejected, l.unresolved); {
		case l.conflicted:
			pending = l.rejected
		case cause != nil && (!l.programmed() || p.gateway.rejected != nil):
			pending = problemf(gatewayv1.ListenerReasonInvalid, "%s", cause.message)
		case !state.Serving: // a listener for Ingress certificates needs none, or Argo CD would wait for the first
			pending = problemf(gatewayv1.ListenerReasonPending, waitingForNodes)
		}
		conditions := []metav1.Condition{
			trueUnless(accepted, l.rejected), trueUnless(programmed, pending), trueUnless(resolvedRefs, l.unresolved),
		}
		if l.conflicted {
			conditions = append(conditions, trueBecause(conflicted, l.rejected))
		}
		if l.overlaps {
			conditions = append(conditions, trueBecause(overlappingTLS, problemf(gatewayv1.ListenerReasonOverlappingHostnames,
				"the hostname overlaps another listener's on port %d; requests on the wrong connection get 421", l.Port)))
		}
		var existing []metav1.Condition
		if i := slices.IndexFunc(current, func(s gatewayv1.ListenerStatus) bool { return s.Name == l.Name }); i >= 0 {
			existing = current[i].Conditions
		}
		all = append(all, gatewayv1.ListenerStatus{
			Name: l.Name, SupportedKinds: l.kinds, AttachedRoutes: l.attachedRoutes, Conditions: w.merge(existing, conditions...),
		})
	}
	return all
}

func (r *route) translated() Object { return r.Object }

func (r *route) updated(current Object, w statusWriter) Object {
	const maxParents = 32
	var desired []gatewayv1.RouteParentStatus
	for _, a := range r.attachments {
		rules, rejected := a.binding.reported(), a.notAccepted()
		conditions := []metav1.Condition{trueUnless(accepted, rejected), trueUnless(resolvedRefs, rules.unresolved)}
		if warning := a.warning(); warning != nil {
			conditions[0].Message = warning.message
		}
		if rejected == nil && rules.invalid != nil {
			conditions = append(conditions, trueBecause(partiallyInvalid, rules.invalid.in("Dropped Rule")))
		}
		desired = append(desired, gatewayv1.RouteParentStatus{ParentRef: *a.ref, Conditions: conditions})
	}
	parents, changed := w.mergeParents(routeStatus(current).Parents, desired, maxParents)
	if !changed {
		return nil
	}
	updated := current.DeepCopyObject().(Object)
	(&gatewayv1.RouteStatus{Parents: parents}).DeepCopyInto(routeStatus(updated))
	return updated
}

func routeStatus(o Object) *gatewayv1.RouteStatus {
	switch r := o.(type) {
	case *gatewayv1.GRPCRoute:
		return &r.Status.RouteStatus
	case *gatewayv1.TLSRoute:
		return &r.Status.RouteStatus
	case *gatewayv1.TCPRoute:
		return &r.Status.RouteStatus
	}
	return &o.(*gatewayv1.HTTPRoute).Status.RouteStatus
}

// policyStatus is the status of a BackendTLSPolicy. Its ancestors are the Gateways whose routes use its Services.
type policyStatus struct {
	policy     *gatewayv1.BackendTLSPolicy
	conditions []metav1.Condition
	gateways   []*gateway
}

func (s *snapshot) policyConditions(policy *gatewayv1.BackendTLSPolicy) []metav1.Condition {
	t := s.backendTLS(policy)
	return []metav1.Condition{
		trueUnless(accepted, cmp.Or(s.checkTargets(policy), t.rejected)), trueUnless(resolvedRefs, t.unresolved),
	}
}

func (p *policyStatus) translated() Object { return p.policy }

func (p *policyStatus) updated(current Object, w statusWriter) Object {
	const maxAncestors = 16
	policy := current.(*gatewayv1.BackendTLSPolicy).DeepCopy()
	var existing, desired []gatewayv1.RouteParentStatus
	for _, a := range policy.Status.Ancestors {
		existing = append(existing, gatewayv1.RouteParentStatus{
			ParentRef: a.AncestorRef, ControllerName: a.ControllerName, Conditions: a.Conditions,
		})
	}
	for _, g := range p.gateways {
		desired = append(desired, gatewayv1.RouteParentStatus{Conditions: p.conditions, ParentRef: gatewayv1.ParentReference{
			Group: ptr.To[gatewayv1.Group](gatewayv1.GroupName), Kind: ptr.To[gatewayv1.Kind](kindGateway),
			Namespace: ptr.To(gatewayv1.Namespace(g.Object.Namespace)), Name: gatewayv1.ObjectName(g.Object.Name),
		}})
	}
	merged, changed := w.mergeParents(existing, desired, maxAncestors)
	if !changed {
		return nil
	}
	policy.Status.Ancestors = make([]gatewayv1.PolicyAncestorStatus, len(merged))
	for i, a := range merged {
		policy.Status.Ancestors[i] = gatewayv1.PolicyAncestorStatus{
			AncestorRef: a.ParentRef, ControllerName: a.ControllerName, Conditions: a.Conditions,
		}
	}
	return policy
}
