//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"

	"github.com/pyserve/pyserve/control/gateway/lab/layout"
)

// A process is one run of a container.
type process struct {
	*os.Process
	env      []string
	attr     *syscall.SysProcAttr
	running  context.Context // done after the process has exited
	exitCode int             // valid then
}

func (w *worker) startProcess() (*process, error) {
	c := w.container
	name, _, _ := strings.Cut(path.Base(c.Image), "@")
	name, _, _ = strings.Cut(name, ":")
	image, ok := w.k.Images[name]
	if !ok {
		return nil, fmt.Errorf("the lab has no image %s", c.Image)
	}
	security := cmp.Or(c.SecurityContext, &corev1.SecurityContext{})
	credential, err := credential(w.pod.Spec.SecurityContext, security, image)
	if err != nil {
		return nil, err
	}
	variables, err := w.variables()
	if err != nil {
		return nil, err
	}
	p := &process{
		env:  []string{"PATH=/usr/bin", "HOSTNAME=" + w.pod.Name},
		attr: &syscall.SysProcAttr{Chroot: filepath.Join(w.dir, "root"), Credential: credential, Setsid: true},
	}
	for name, value := range variables {
		p.env = append(p.env, name+"="+value)
	}
	argv := slices.Concat(c.Command, c.Args)
	for i := range argv {
		argv[i] = expand(argv[i], variables)
	}
	if len(c.Command) == 0 {
		argv = slices.Insert(argv, 0, image.Programs[0])
	}

	output, err := w.openLog()
	if err != nil {
		return nil, err
	}
	cmd := p.command(context.Background(), argv)
	cmd.Stdout, cmd.Stderr = output, output
	release := func() {
		unix.Unmount(p.attr.Chroot, unix.MNT_DETACH)
		output.Close()
	}
	err = w.mountRoot(p.attr.Chroot, image, isTrue(security.ReadOnlyRootFilesystem))
	if err == nil {
		err = w.inNetwork(func() error {
			if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
				return err
			}
			if err := unix.Sethostname(fmt.Appendf(nil, "%.63s", w.pod.Name)); err != nil {
				return err
			}
			return cmd.Start()
		})
	}
	if err != nil {
		release()
		return nil, err
	}
	running, exited := context.WithCancel(context.Background())
	p.Process, p.running = cmd.Process, running
	go func() {
		defer exited()
		cmd.Wait()
		p.exitCode = cmd.ProcessState.ExitCode()
		if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
			p.exitCode = 128 + int(status.Signal())
		}
		release()
	}()
	return p, nil
}

// command returns a command with the container's root directory, user and environment.
func (p *process) command(ctx context.Context, argv []string) *exec.Cmd {
	program := argv[0]
	if !strings.Contains(program, "/") {
		program = "/usr/bin/" + program
	}
	cmd := exec.CommandContext(ctx, program, argv[1:]...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = "/", p.env, p.attr
	return cmd
}

func credential(pod *corev1.PodSecurityContext, c *corev1.SecurityContext, image Image) (*syscall.Credential, error) {
	credential := &syscall.Credential{
		Uid: uint32(*cmp.Or(c.RunAsUser, pod.RunAsUser, &image.User)),
		Gid: uint32(*cmp.Or(c.RunAsGroup, pod.RunAsGroup, &image.User)),
	}
	if credential.Uid == 0 && isTrue(cmp.Or(c.RunAsNonRoot, pod.RunAsNonRoot)) {
		return nil, errors.New("the container has runAsNonRoot and would run as root")
	}
	if pod.FSGroup != nil {
		credential.Groups = []uint32{uint32(*pod.FSGroup)}
	}
	return credential, nil
}

func isTrue(b *bool) bool { return b != nil && *b }

// mountRoot builds the container's file system at root. It has the files of cmd/internal/packaging/image, except the CAs.
func (w *worker) mountRoot(root string, image Image, readOnly bool) error {
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}
	if err := unix.Mount("tmpfs", root, "tmpfs", 0, "mode=755"); err != nil {
		return err
	}
	resolver := fmt.Sprintf("nameserver %s\nsearch %s.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n",
		layout.NodeIP, w.pod.Namespace)
	errs := []error{
		os.Mkdir(root+"/etc", 0o755),
		os.WriteFile(root+"/etc/resolv.conf", []byte(resolver), 0o644),
		os.WriteFile(root+"/etc/hosts", fmt.Appendf(nil, "127.0.0.1 localhost\n%s %s\n", w.ip, w.pod.Name), 0o644),
		os.Mkdir(root+"/tmp", 0), os.Chmod(root+"/tmp", os.ModeSticky|0o777),
		os.Mkdir(root+"/data", 0o700), os.Chown(root+"/data", int(image.User), int(image.User)),
	}
	for _, name := range []string{"/proc", "/dev/null", "/dev/urandom"} {
		errs = append(errs, bind(name, root+name, false))
	}
	for _, dir := range []string{"/lib", "/lib64"} {
		if _, err := os.Stat(dir); err == nil && image.Dynamic {
			errs = append(errs, bind(dir, root+dir, true))
		}
	}
	for _, program := range image.Programs {
		source, err := exec.LookPath(program)
		if err == nil {
			err = bind(source, root+"/usr/bin/"+program, true)
		}
		errs = append(errs, err)
	}
	for _, m := range w.container.VolumeMounts {
		writable := slices.ContainsFunc(w.pod.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name && v.EmptyDir != nil })
		errs = append(errs, bind(filepath.Join(w.volumeDir(m.Name), m.SubPath), filepath.Join(root, m.MountPath), m.ReadOnly || !writable))
	}
	if readOnly {
		errs = append(errs, remountReadOnly(root))
	}
	return errors.Join(errs...)
}

func bind(source, target string, readOnly bool) error {
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if info.IsDir() {
		err = os.MkdirAll(target, 0o755)
	} else if err = os.MkdirAll(filepath.Dir(target), 0o755); err == nil {
		err = os.WriteFile(target, nil, 0o644)
	}
	if err != nil {
		return err
	}
	if err := unix.Mount(source, target, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mounting %s: %w", source, err)
	}
	if readOnly {
		return remountReadOnly(target)
	}
	return nil
}

func remountReadOnly(target string) error {
	return os.NewSyscallError("mount", unix.Mount("", target, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
}
