// Command pyserve-gateway is the Kubernetes controller for Gateway API and Ingress objects.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/go-logr/logr"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/klog/v2"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/pyserve/pyserve/control/gateway/controller"
	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/provision"
)

// version is set by the linker.
var version string

type flags struct {
	namespace, lease, advertise, control, listen, admin string
	parameters, ingressConfig, kubeconfig               string
	logLevel, logFormat                                 string
	ingress, pprof                                      bool
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process
	err := newCommand(os.LookupEnv).ExecuteContext(ctx)
	if err == nil {
		return
	}

	if !errors.Is(err, errRefused) {
		fmt.Fprintln(os.Stderr, "pyserve-gateway:", err)
	}
	if errors.As(err, new(checkError)) {
		os.Exit(2)
	}
	os.Exit(1)
}

func newCommand(lookupEnv func(string) (string, bool)) *cobra.Command {
	var o flags
	cmd := &cobra.Command{
		Use: "pyserve-gateway",
		Long: `pyserve-gateway is PyServe's Kubernetes controller. For each Gateway of a class with the
controller name pyserve.io/gateway, it creates a Deployment of PyServe nodes and a Service,
and sends the nodes a config with the Gateway's routes. It also serves Ingress objects.

Install it with the Helm chart, which sets the flags; see the Kubernetes guide in the manual.
Each flag has an environment variable, such as PYSERVE_LOG_LEVEL for --log-level.`,
		Version: cmp.Or(version, "dev"), Args: cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := setFromEnvironment(cmd.Flags(), lookupEnv); err != nil {
				return err
			}
			options, err := o.options(cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			options.Version = cmd.Version
			return o.run(cmd.Context(), options)
		},
	}
	cmd.CompletionOptions.DisableDefaultCmd = true
	cmd.AddCommand(newCheckCommand())

	f := cmd.Flags()
	f.SortFlags = false
	f.StringVar(&o.namespace, "namespace", "", "namespace of the Lease for leader election (required)")
	f.StringVar(&o.lease, "lease", "pyserve-gateway", "name of the Lease")
	f.StringVar(&o.advertise, "advertise", "", "this pod's `IP` address, to which other replicas forward connections (required)")
	f.StringVar(&o.control, "control", "", "`HOST:PORT` of the controller's Service, to which nodes connect (required)")
	f.StringVar(&o.parameters, "parameters", "", "`YAML` text with the nodes' image and other default parameters (required)")
	f.BoolVar(&o.ingress, "ingress", false, "also serve Ingress objects")
	f.StringVar(&o.ingressConfig, "ingress-config", "", "`YAML` text with the chart's values for "+
		"compatibility with ingress-nginx")
	f.StringVar(&o.listen, "listen", ":7400", "gRPC address for nodes and pyservectl")
	f.StringVar(&o.admin, "admin", ":7401", "HTTP address for /healthz, /readyz and /metrics")
	f.BoolVar(&o.pprof, "pprof", false, "serve Go's profiles on the admin address")
	f.StringVar(&o.kubeconfig, "kubeconfig", "", "kubeconfig `FILE` to use instead of the pod's service account")
	f.StringVar(&o.logLevel, "log-level", "info", "debug, info, warn or error")
	f.StringVar(&o.logFormat, "log-format", "text", "text or json")
	return cmd
}

// setFromEnvironment sets the flags that are not on the command line.
func setFromEnvironment(flags *pflag.FlagSet, lookup func(string) (string, bool)) (problems error) {
	flags.VisitAll(func(f *pflag.Flag) {
		name := "PYSERVE_" + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
		if value, ok := lookup(name); ok && !f.Changed && f.Name != "help" && f.Name != "version" {
			if err := flags.Set(f.Name, strings.TrimSpace(value)); err != nil {
				problems = errors.Join(problems, fmt.Errorf("%s: %w", name, err))
			}
		}
	})
	return problems
}

// options validates the flags and reads the kubeconfig file.
func (o *flags) options(stderr io.Writer) (c controller.Options, err error) {
	if o.namespace == "" || o.advertise == "" || o.control == "" || o.parameters == "" {
		return c, errors.New("--namespace, --advertise, --control and --parameters are required; the Helm chart sets them. See --help")
	}
	c.Lease.Namespace, c.Lease.Name, c.Control = o.namespace, o.lease, o.control
	if o.ingress {
		if c.Ingress, err = ingress.ParseConfig(o.ingressConfig, o.namespace); err != nil {
			return c, fmt.Errorf("--ingress-config: %w", err)
		}
	}
	if c.Logger, err = newLogger(stderr, o.logLevel, o.logFormat); err != nil {
		return c, err
	}
	if ip, err := netip.ParseAddr(o.advertise); err != nil || ip.IsUnspecified() {
		return c, fmt.Errorf("--advertise must be the pod's IP address, not %q", o.advertise)
	}
	if host, port, _ := net.SplitHostPort(o.control); host == "" || port == "" {
		return c, fmt.Errorf("--control must be HOST:PORT, not %q", o.control)
	}
	if c.Defaults, err = provision.ParseDefaults(o.parameters); err != nil {
		return c, fmt.Errorf("--parameters: %w", err)
	}
	if o.kubeconfig != "" {
		c.Kubernetes, err = clientcmd.BuildConfigFromFlags("", o.kubeconfig)
	} else if c.Kubernetes, err = rest.InClusterConfig(); errors.Is(err, rest.ErrNotInCluster) {
		err = errors.New("not running in a pod: set --kubeconfig")
	}
	if err != nil {
		return c, err
	}
	c.Name, err = os.Hostname()
	return c, err
}

func newLogger(to io.Writer, levelName, format string) (*slog.Logger, error) {
	var level slog.Level
	if level.UnmarshalText([]byte(levelName)) != nil {
		return nil, fmt.Errorf("--log-level must be debug, info, warn or error, not %q", levelName)
	}
	switch options := (&slog.HandlerOptions{Level: level}); strings.ToLower(format) {
	case "text":
		return slog.New(slog.NewTextHandler(to, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(to, options)), nil
	}
	return nil, fmt.Errorf("--log-format must be text or json, not %q", format)
}

func (o *flags) run(ctx context.Context, options controller.Options) error {
	logger := options.Logger
	klog.SetSlogLogger(logger)
	log.SetLogger(logr.FromSlogHandler(logger.Handler()))
	// By default, client-go uses its connection to a vanished API server for another 45 s.
	for _, name := range []string{"HTTP2_READ_IDLE_TIMEOUT_SECONDS", "HTTP2_PING_TIMEOUT_SECONDS"} {
		os.Setenv(name, cmp.Or(os.Getenv(name), "5"))
	}

	if os.Getenv("GOGC") == "" {
		stop := tuneGC(ctx)
		defer stop()
	}

	listener, err := net.Listen("tcp", o.listen)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	defer listener.Close()
	adminListener, err := net.Listen("tcp", o.admin)
	if err != nil {
		return fmt.Errorf("--admin: %w", err)
	}
	defer adminListener.Close()
	options.Advertise = net.JoinHostPort(o.advertise, fmt.Sprint(listener.Addr().(*net.TCPAddr).Port))

	// The name is fixed so that a restarted container removes its predecessor's files.
	options.Dir = filepath.Join(os.TempDir(), "pyserve-gateway-"+options.Advertise)
	if err := errors.Join(os.RemoveAll(options.Dir), os.Mkdir(options.Dir, 0o700)); err != nil {
		return err
	}
	defer os.RemoveAll(options.Dir)

	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	options.Metrics = registry
	c, err := controller.New(options)
	if err != nil {
		return err
	}
	admin := &http.Server{Handler: adminHandler(c.Ready, registry, o.pprof), ReadHeaderTimeout: 5 * time.Second}
	var group sync.WaitGroup
	defer group.Wait()
	defer admin.Close()
	group.Go(func() { admin.Serve(adminListener) }) // if it fails, so does the liveness probe

	logger.Info("controller is starting", "version", options.Version, "grpc", options.Advertise, "admin", o.admin)
	return c.Run(ctx, listener)
}

func adminHandler(ready func() bool, metrics prometheus.Gatherer, profiles bool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if !ready() {
			http.Error(w, "cannot read or create the Lease; see the log", http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready")
	})
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	if profiles {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}
