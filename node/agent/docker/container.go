package docker

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

const (
	serviceLabel = "pyserve.service"
	portLabel    = "pyserve.port"
	networkLabel = "pyserve.network"
)

// container is the result of inspecting a container.
type container struct {
	Name  string
	State struct {
		Running, Paused, Restarting bool
		Health                      struct{ Status string }
		StartedAt                   string
	}
	Config struct {
		Labels       map[string]string
		ExposedPorts map[string]struct{}
		StopSignal   string
	}
	HostConfig      struct{ NetworkMode string }
	NetworkSettings struct {
		Ports    map[string][]binding
		Networks map[string]struct{ IPAddress, GlobalIPv6Address string }
	}
}

// binding is a published port.
type binding struct{ HostIP, HostPort string }

// isMember reports whether the container is labeled and has started. c may be nil.
func (c *container) isMember() bool {
	if c == nil {
		return false
	}
	_, labeled := c.Config.Labels[serviceLabel]
	return labeled && c.State.Running && !c.State.Paused && !c.State.Restarting &&
		c.State.Health.Status != "starting"
}

// address returns the container's host:port. An empty host means all of the machine's addresses. A published
// port is preferred, since other hosts can reach only published ports, unless the node is standalone and a label
// selects a network.
func (c *container) address(standalone bool) (string, error) {
	port, err := c.port()
	if err != nil {
		return "", err
	}
	if c.HostConfig.NetworkMode == "host" {
		return ":" + port, nil
	}
	network := c.Config.Labels[networkLabel]
	if bindings := c.NetworkSettings.Ports[port+"/tcp"]; len(bindings) > 0 && (!standalone || network == "") {
		best := slices.MinFunc(bindings, func(a, b binding) int { return cmp.Compare(a.rank(), b.rank()) })
		if best.rank() == 0 {
			return ":" + best.HostPort, nil
		}
		return net.JoinHostPort(best.HostIP, best.HostPort), nil
	}
	networks := slices.Sorted(maps.Keys(c.NetworkSettings.Networks))
	if network == "" && len(networks) == 1 {
		network = networks[0]
	}
	attached := c.NetworkSettings.Networks[network]
	switch ip := cmp.Or(attached.IPAddress, attached.GlobalIPv6Address); {
	case ip != "":
		return net.JoinHostPort(ip, port), nil
	case !standalone || len(networks) == 0:
		return "", fmt.Errorf("port %s is not published", port)
	case network == "":
		return "", fmt.Errorf("multiple networks (%s): set the label %s", strings.Join(networks, ", "), networkLabel)
	}
	return "", fmt.Errorf("container has no address in network %q", network)
}

// rank returns the port binding's preference order: 0 for all addresses, 1 for a specific address, and 2 for
// loopback.
func (b binding) rank() int {
	switch ip, _ := netip.ParseAddr(b.HostIP); {
	case b.HostIP == "" || ip.IsUnspecified():
		return 0
	case ip.IsLoopback():
		return 2
	}
	return 1
}

// port returns the container port given by the port label. Without the label, it returns the only published TCP
// port or, if no port is published, the only exposed TCP port.
func (c *container) port() (string, error) {
	if label, ok := c.Config.Labels[portLabel]; ok {
		port, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimSpace(label), "/tcp"), 10, 16)
		if err != nil || port == 0 {
			return "", fmt.Errorf("invalid label %s=%.20q: must be 1 to 65535", portLabel, label)
		}
		return strconv.FormatUint(port, 10), nil
	}
	var published, exposed []string
	for _, name := range slices.Concat(slices.Collect(maps.Keys(c.NetworkSettings.Ports)),
		slices.Collect(maps.Keys(c.Config.ExposedPorts))) {
		if port, ok := strings.CutSuffix(name, "/tcp"); ok {
			if exposed = append(exposed, port); len(c.NetworkSettings.Ports[name]) > 0 {
				published = append(published, port)
			}
		}
	}
	if published == nil {
		published = exposed
	}
	slices.Sort(published)
	switch ports := slices.Compact(published); len(ports) {
	case 0:
		return "", errors.New("no TCP port exposed: publish a port or set the label " + portLabel)
	case 1:
		return ports[0], nil
	default:
		return "", fmt.Errorf("multiple ports (%s): set the label %s", strings.Join(ports, ", "), portLabel)
	}
}

// linuxSignals maps the common stop signals to their numbers. Containers run on Linux regardless of the node's OS.
var linuxSignals = map[string]string{
	"HUP": "1", "INT": "2", "QUIT": "3", "ABRT": "6", "KILL": "9", "USR1": "10", "USR2": "12", "TERM": "15", "WINCH": "28",
	"PWR": "30", "RTMIN+3": "37", "RTMIN+4": "38",
}

func signalNumber(signal string) string {
	return cmp.Or(linuxSignals[strings.TrimPrefix(strings.ToUpper(signal), "SIG")], signal)
}

// stopsAt reports whether the signal of a kill event stops the container. Docker also emits kill events for
// reload signals.
func (c *container) stopsAt(signal string) bool {
	number := signalNumber(signal)
	return number == linuxSignals["KILL"] || number == linuxSignals["TERM"] ||
		number != "" && number == signalNumber(c.Config.StopSignal)
}
