//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/klog/v2"

	"github.com/pyserve/pyserve/control/gateway/lab/kubelet"
	"github.com/pyserve/pyserve/control/gateway/lab/layout"
)

const nonroot = 65532

var images = map[string]kubelet.Image{
	"pyserve":    {Programs: []string{"pyserve", "pyservectl", "pyserve-gateway"}, User: nonroot},
	"app":        {Programs: []string{"app"}, User: nonroot},
	"echo-basic": {Programs: []string{"echo-basic"}, User: nonroot},
	"coredns":    {Programs: []string{"echo-basic"}, User: nonroot}, // the suite waits for this pod, which only UDP tests use
	"traefik":    {Programs: []string{"traefik"}, User: nonroot, Dynamic: true},
}

// runInit is the first process of the lab. When it returns, the kernel kills all others.
func runInit(signaled context.Context, root, logs, crds string, command []string) error {
	began := time.Now()
	if err := isolate(); err != nil {
		return err
	}
	setEnvironment(root)
	logFile, err := os.Create(filepath.Join(logs, "kubelet.log"))
	if err != nil {
		return err
	}
	log.SetOutput(logFile)
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	klog.SetLogger(logr.Discard()) // informers complain while the API server is stopped

	// The lab ends when any of its components does.
	ctx, fail := context.WithCancelCause(signaled)
	defer fail(nil)
	c := &cluster{logs: logs, fail: fail}
	if err := c.start(ctx, crds); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	if err := startStandIns(ctx, c); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	if len(command) == 0 {
		fmt.Printf("ready after %.1f s; logs are in %s\n", time.Since(began).Seconds(), logs)
		<-ctx.Done()
	} else {
		err = foreground(ctx, command[0], command[1:]...).Run()
	}
	if ctx.Err() != nil && signaled.Err() == nil {
		return context.Cause(ctx)
	}
	return err
}

// isolate sets up the new namespaces.
func isolate() error {
	syscall.Umask(0o022)
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("making mounts private: %w", err)
	}
	return errors.Join(
		os.NewSyscallError("mount /proc", syscall.Mount("proc", "/proc", "proc", 0, "")),
		os.NewSyscallError("mount /run", syscall.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755")),
		os.Mkdir(stateDir, 0o755),
		kubelet.Sysctl("net.ipv4.ip_forward", "1"),
		// Until kube-proxy translates an address, these routes make connections to it fail at once.
		kubelet.IP("link set lo up", "address add "+layout.NodeIP+" dev lo",
			"route add local "+layout.ServiceCIDR+" dev lo src "+layout.NodeIP,
			"route add local "+layout.LoadBalancerCIDR+" dev lo src "+layout.NodeIP),
	)
}

func startStandIns(ctx context.Context, c *cluster) error {
	factory := informers.NewSharedInformerFactory(c.client, 0)
	k, err := kubelet.New(ctx, kubelet.Config{
		Client: c.client, Informers: factory, Images: images, Dir: stateDir + "/pods", LogDir: c.logs,
		Certificate: c.certificate, APIServer: apiServiceIP.String(),
	})
	if err != nil {
		return err
	}
	services := factory.Core().V1().Services()
	balancer, dns := newLoadBalancer(c.client, services), resolver{services.Lister()}
	factory.Start(ctx.Done())
	factory.WaitForCacheSync(ctx.Done())
	go balancer.run(ctx)
	for _, serve := range []func() error{k.Serve, dns.serve, c.serveSupervisor} {
		go func() { c.fail(serve()) }()
	}
	_, err = c.client.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name: layout.ReleaseNamespace, Labels: map[string]string{"pod-security.kubernetes.io/enforce": "restricted"},
	}}, metav1.CreateOptions{})
	return err
}
