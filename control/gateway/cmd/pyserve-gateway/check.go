package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pyserve/pyserve/control/gateway/check"
	"github.com/pyserve/pyserve/control/gateway/ingress"
)

// errRefused ends check with status 1, after its report.
var errRefused = errors.New("an Ingress is refused")

// checkError ends check with status 2.
type checkError struct{ error }

type checkFlags struct {
	check.Options
	files                       []string
	output, kubeconfig, context string
}

func newCheckCommand() *cobra.Command {
	var o checkFlags
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Show what PyServe would do with each Ingress of ingress-nginx",
		Long: `Check reads the current cluster, or manifests, and changes nothing. For each Ingress of
ingress-nginx, it says whether PyServe serves it the same, differently, or refuses it.
It also prints the chart's values that correspond to ingress-nginx's flags and Service.

The exit status is 1 if an Ingress is refused, and 2 if the check could not run.`,
		Example: `  pyserve-gateway check
  helm template shop ./chart | pyserve-gateway check -f -`,
		RunE: func(cmd *cobra.Command, args []string) error {
			err := o.run(cmd, args)
			if err != nil && !errors.Is(err, errRefused) {
				return checkError{err}
			}
			return err
		},
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return checkError{err} })

	f := cmd.Flags()
	f.SortFlags = false
	f.StringArrayVarP(&o.files, "filename", "f", nil, "read a `FILE`, a directory or - instead of "+
		"the cluster; may be repeated")
	f.StringVarP(&o.output, "output", "o", "text", "text or json")
	f.StringVar(&o.NginxConfig, "nginx-config", "", "ingress-nginx's ConfigMap as "+
		"`NAMESPACE/NAME`, or none (default: the one that its pods use)")
	f.StringVar(&o.kubeconfig, "kubeconfig", "", "kubeconfig `FILE` (default: as for kubectl)")
	f.StringVar(&o.context, "context", "", "kubeconfig context (default: the current one)")
	return cmd
}

func (o *checkFlags) run(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return fmt.Errorf("unexpected argument %q: name manifests with -f", args[0])
	}
	if o.output != "text" && o.output != "json" {
		return fmt.Errorf("--output must be text or json, not %q", o.output)
	}
	if err := (&ingress.Config{NginxConfig: o.NginxConfig}).Validate(); err != nil {
		return fmt.Errorf("--nginx-config: %w", err)
	}

	objects, err := o.read(cmd)
	if err != nil {
		return err
	}
	report, err := check.Run(objects, o.Options)
	if err != nil {
		return err
	}

	if o.output == "json" {
		encoder := json.NewEncoder(cmd.OutOrStdout())
		encoder.SetIndent("", "  ")
		err = encoder.Encode(report)
	} else {
		err = report.WriteText(cmd.OutOrStdout())
	}
	if err == nil && report.HasRefusals() {
		return errRefused
	}
	return err
}

func (o *checkFlags) read(cmd *cobra.Command) (*check.Objects, error) {
	if o.files != nil {
		return check.ReadFiles(o.files, cmd.InOrStdin())
	}

	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = o.kubeconfig
	overrides := &clientcmd.ConfigOverrides{CurrentContext: o.context}
	config, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, overrides).ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("no cluster is configured: set --kubeconfig, or name manifests with -f")
	} else if err != nil {
		return nil, err
	}
	config.QPS, config.Timeout = -1, time.Minute // requests are sequential

	scheme := runtime.NewScheme()
	err = errors.Join(corev1.AddToScheme(scheme), appsv1.AddToScheme(scheme),
		networkingv1.AddToScheme(scheme))
	if err != nil {
		return nil, err
	}
	reader, err := client.New(config, client.Options{Scheme: scheme})
	if err != nil {
		return nil, err
	}
	return check.ReadCluster(cmd.Context(), reader)
}
