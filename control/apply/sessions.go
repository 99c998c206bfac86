package apply

import (
	"context"
	"crypto/rand"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ensureSessionKey creates the session key before the first revision that needs it. A key created at the first start
// would take precedence over the key in a backup that is restored afterwards.
func (op *operation) ensureSessionKey(ctx context.Context, next *model.Resources) error {
	if op.options.GetDryRun() || op.store.Entry(model.SessionKeyEntry) != nil {
		return nil
	}
	for _, route := range next.Routes {
		if route.GetAuth().GetOidc() != nil {
			return op.outOfService.replaceSessionKey(ctx)
		}
	}
	return nil
}

// RotateSessionKey replaces the session key, which ends all sessions, and waits for the connected nodes to confirm.
func (o *OutOfService) RotateSessionKey(ctx context.Context) (*operatorv1.Delivery, error) {
	if err := o.replaceSessionKey(ctx); err != nil {
		return nil, err
	}
	return o.awaitNodes(ctx, model.SessionKeyEntry), nil
}

func (o *OutOfService) replaceSessionKey(ctx context.Context) error {
	key := make([]byte, model.SessionKeyBytes)
	rand.Read(key) // never fails
	return o.store.PutEntry(ctx, model.SessionKeyEntry, key, o.store.Entry(model.SessionKeyEntry))
}
