package txnctx

import "context"

// HeaderMasks is the header of a transaction that has the result of access.PossibleMasks for its request.
const HeaderMasks = "rkcy-possible-masks"

type masksKey struct{}

// WithPossibleMasks returns a context whose transactions have the given value in HeaderMasks.
func WithPossibleMasks(ctx context.Context, masks string) context.Context {
	return context.WithValue(ctx, masksKey{}, masks)
}

// Headers returns the headers of a transaction that is submitted with ctx. They are usually nil.
func Headers(ctx context.Context) map[string]string {
	headers := TraceHeaders(ctx)
	if masks, _ := ctx.Value(masksKey{}).(string); masks != "" {
		if headers == nil {
			headers = map[string]string{}
		}
		headers[HeaderMasks] = masks
	}
	return headers
}
