// Package provision computes the Kubernetes objects that run a Gateway's nodes. It does no I/O.
package provision

import (
	"crypto/sha256"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// stopSeconds covers a node's default shutdown_delay (5 s), and its exit after the drain.
const stopSeconds = 10

// Input is what a Gateway's objects depend on.
type Input struct {
	Gateway    *gatewayv1.Gateway
	Parameters *Parameters // the result of ForGateway
	Ports      []int32     // the listeners' TCP ports, in any order
	Control    string      // HOST:PORT of the controller's Service
	Token      []byte      // the join token; a new one replaces the pods, which read it only at startup
	TokenKey   string      // the join token's key in the Secret
}

// Objects are owned by the Gateway and meant for server-side apply. They share memory with the Parameters.
type Objects struct {
	Deployment *appsv1.Deployment
	Service    *corev1.Service // nil without ports; an existing Service should then stay, to keep its address
	Budget     *policyv1.PodDisruptionBudget
}

// Build returns the objects for a Gateway. Only the Service depends on the ports, so a new listener restarts no pod.
func Build(in Input) Objects {
	gateway := in.Gateway
	return Objects{
		Deployment: &appsv1.Deployment{
			TypeMeta:   metav1.TypeMeta{APIVersion: "apps/v1", Kind: "Deployment"},
			ObjectMeta: objectMeta(gateway, Name(gateway), deploymentAnnotations(in)),
			Spec: appsv1.DeploymentSpec{
				Replicas: in.Parameters.Replicas,
				// A load balancer needs about as long to add a machine as to remove one.
				MinReadySeconds: in.Parameters.PreStopSeconds,
				Selector:        &metav1.LabelSelector{MatchLabels: selector(gateway)},
				Strategy: appsv1.DeploymentStrategy{
					Type:          appsv1.RollingUpdateDeploymentStrategyType,
					RollingUpdate: &appsv1.RollingUpdateDeployment{MaxUnavailable: new(intstr.FromInt32(0))},
				},
				Template: pod(in),
			},
		},
		Service: service(in),
		// Unlike minAvailable, maxUnavailable lets a machine drain even if the Gateway has one replica.
		Budget: &policyv1.PodDisruptionBudget{
			TypeMeta:   metav1.TypeMeta{APIVersion: "policy/v1", Kind: "PodDisruptionBudget"},
			ObjectMeta: objectMeta(gateway, Name(gateway), annotations(gateway, nil, false)),
			Spec: policyv1.PodDisruptionBudgetSpec{
				Selector:                   &metav1.LabelSelector{MatchLabels: selector(gateway)},
				MaxUnavailable:             new(intstr.FromInt32(1)),
				UnhealthyPodEvictionPolicy: new(policyv1.AlwaysAllow),
			},
		},
	}
}

// Secret returns the Secret for a Gateway's keys. It gets no infrastructure annotations, which could tell a replication
// controller to copy it to another namespace.
func Secret(gateway *gatewayv1.Gateway, keys map[string][]byte) *corev1.Secret {
	return &corev1.Secret{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Secret"},
		ObjectMeta: objectMeta(gateway, SecretName(gateway), nil),
		Data:       keys,
	}
}

func pod(in Input) corev1.PodTemplateSpec {
	p := in.Parameters
	spec := corev1.PodSpec{
		AutomountServiceAccountToken: new(false),
		// The variables of a Service named pyserve-... would be read as flags.
		EnableServiceLinks:            new(false),
		TerminationGracePeriodSeconds: new(int64(p.PreStopSeconds + p.drainSeconds() + stopSeconds)),
		// The user is the image's, or the one that OpenShift assigns.
		SecurityContext: &corev1.PodSecurityContext{
			RunAsNonRoot:   new(true),
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
			Sysctls:        []corev1.Sysctl{{Name: "net.ipv4.ip_unprivileged_port_start", Value: "0"}},
		},
		Containers: []corev1.Container{container(in)},
		Volumes: []corev1.Volume{
			// In memory, private keys stay off the machine's disk, and a change waits for no fsync.
			{Name: "data", VolumeSource: corev1.VolumeSource{
				EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory},
			}},
			{Name: "token", VolumeSource: corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{
				SecretName: SecretName(in.Gateway), Items: []corev1.KeyToPath{{Key: in.TokenKey, Path: "token"}},
			}}},
		},
		NodeSelector: p.NodeSelector, Affinity: p.Affinity, Tolerations: p.Tolerations,
		PriorityClassName: p.PriorityClassName,
	}
	for _, name := range p.Image.PullSecrets {
		spec.ImagePullSecrets = append(spec.ImagePullSecrets, corev1.LocalObjectReference{Name: name})
	}
	for _, constraint := range p.TopologySpreadConstraints {
		if constraint.LabelSelector == nil {
			constraint.LabelSelector = &metav1.LabelSelector{MatchLabels: selector(in.Gateway)}
		}
		spec.TopologySpreadConstraints = append(spec.TopologySpreadConstraints, constraint)
	}
	locked := slices.Contains(p.Locked, "podAnnotations")
	meta := metav1.ObjectMeta{
		Labels:      labels(in.Gateway, p.PodLabels, slices.Contains(p.Locked, "podLabels")),
		Annotations: annotations(in.Gateway, p.PodAnnotations, locked),
	}
	meta.Annotations["pyserve.io/token-checksum"] = fmt.Sprintf("%.8x", sha256.Sum256(in.Token))
	return corev1.PodTemplateSpec{ObjectMeta: meta, Spec: spec}
}

func container(in Input) corev1.Container {
	p := in.Parameters
	c := corev1.Container{
		Name: "node", Image: p.Image.Repository + ":" + p.Image.Tag, ImagePullPolicy: p.Image.PullPolicy,
		Args: []string{
			"node", "--ephemeral", "--name=$(POD_NAME)", "--data-dir=/data/node",
			"--control=" + in.Control, "--token-file=/join/token",
			fmt.Sprint("--admin=:", translate.AdminPort),
			fmt.Sprint("--gossip=:", translate.GossipPort), "--advertise-gossip=$(POD_IP)",
		},
		Env:            []corev1.EnvVar{fieldEnv("POD_NAME", "metadata.name"), fieldEnv("POD_IP", "status.podIP")},
		Ports:          []corev1.ContainerPort{{Name: "admin", ContainerPort: translate.AdminPort, Protocol: "TCP"}},
		Resources:      p.requirements,
		ReadinessProbe: probe("/readyz", 2, 3),
		LivenessProbe:  probe("/healthz", 10, 6),
		SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true),
			Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
		},
		VolumeMounts: []corev1.VolumeMount{
			{Name: "data", MountPath: "/data"}, {Name: "token", MountPath: "/join", ReadOnly: true},
		},
	}
	if p.AccessLog != "none" {
		c.Args = append(c.Args, "--access-log=-", "--access-log-format="+p.AccessLog)
	}
	// An external load balancer sends traffic until its health check fails. The node's own shutdown_delay cannot cover
	// that: it fails /readyz, and kube-proxy then stops forwarding to the terminating pod.
	if p.PreStopSeconds > 0 {
		sleep := &corev1.SleepAction{Seconds: int64(p.PreStopSeconds)}
		c.Lifecycle = &corev1.Lifecycle{PreStop: &corev1.LifecycleHandler{Sleep: sleep}}
	}
	return c
}

func fieldEnv(name, path string) corev1.EnvVar {
	field := &corev1.ObjectFieldSelector{APIVersion: "v1", FieldPath: path}
	return corev1.EnvVar{Name: name, ValueFrom: &corev1.EnvVarSource{FieldRef: field}}
}

func probe(path string, periodSeconds, failures int32) *corev1.Probe {
	return &corev1.Probe{
		ProbeHandler:  corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: path, Port: intstr.FromString("admin")}},
		PeriodSeconds: periodSeconds, TimeoutSeconds: periodSeconds, FailureThreshold: failures,
	}
}

func service(in Input) *corev1.Service {
	if len(in.Ports) == 0 {
		return nil
	}
	p := in.Parameters.Service
	spec := corev1.ServiceSpec{Type: p.Type, Selector: selector(in.Gateway), IPFamilyPolicy: &p.IPFamilyPolicy}
	for _, port := range slices.Compact(slices.Sorted(slices.Values(in.Ports))) {
		spec.Ports = append(spec.Ports, corev1.ServicePort{
			Name: fmt.Sprint("tcp-", port), Protocol: corev1.ProtocolTCP, Port: port, TargetPort: intstr.FromInt32(port),
		})
	}
	// The API server rejects these fields for the other types.
	if p.Type != corev1.ServiceTypeClusterIP {
		spec.ExternalTrafficPolicy = p.ExternalTrafficPolicy
		for i, port := range spec.Ports {
			spec.Ports[i].NodePort = p.NodePorts[port.Port]
		}
	}
	if p.Type == corev1.ServiceTypeLoadBalancer {
		spec.LoadBalancerIP = requestedIP(in.Gateway)
		spec.LoadBalancerSourceRanges = p.LoadBalancerSourceRanges
		if p.LoadBalancerClass != "" {
			spec.LoadBalancerClass = &p.LoadBalancerClass
		}
	}
	locked := slices.Contains(in.Parameters.Locked, "service") || slices.Contains(in.Parameters.Locked, "service.annotations")
	return &corev1.Service{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Service"},
		ObjectMeta: objectMeta(in.Gateway, Name(in.Gateway), annotations(in.Gateway, p.Annotations, locked)),
		Spec:       spec,
	}
}

// requestedIP returns the Gateway's first static IP address, which the load balancer may deny. externalIPs could hold
// several, but would let the Gateway's author intercept the cluster's traffic to any address (CVE-2020-8554).
func requestedIP(gateway *gatewayv1.Gateway) string {
	for _, address := range gateway.Spec.Addresses {
		if address.Value != "" && (address.Type == nil || *address.Type == gatewayv1.IPAddressType) {
			return address.Value
		}
	}
	return ""
}
