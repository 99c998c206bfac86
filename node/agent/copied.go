package agent

import "time"

const (
	// copyMinUptime is the uptime after which a rejection proves that the identity was copied. A control node
	// rejects a process only if another process with the same identity sent a message in the last 5 s. After
	// this much uptime, the sender cannot be our predecessor, which released the data directory lock before this
	// process started.
	copyMinUptime = 10 * time.Second
	// inUsePause bounds the reconnect delay after an "identity in use" rejection. It is short, so that a copied
	// identity is detected quickly.
	inUsePause = 2 * time.Second
)

// identityInUse handles a rejection caused by another process with the same identity.
func (a *Agent) identityInUse() {
	a.pause.overrideNext(inUsePause)
	if a.copied || a.options.Now().Sub(a.started) < copyMinUptime {
		return // after a power failure, the previous process may still appear connected
	}
	a.options.Logger.Error("node identity is in use by another process; "+
		"this node is not ready and receives no updates; "+
		"if the data directory was copied, start this node with a unique --name and a join token",
		"node", a.identity.Load().Name)
	a.setCopied(true)
}

func (a *Agent) setCopied(copied bool) {
	if a.copied == copied {
		return
	}
	a.copied = copied
	if a.options.OnCopied != nil {
		a.options.OnCopied(copied)
	}
}
