import { Code, CommittedError, type EdgeClient, EdgeError, isRecorded, UnknownOutcomeError } from "@rocketcycle/client";
import type { CallOptions } from "@connectrpc/connect";
import { button, byId, element } from "./dom.js";

/**
 * act runs a request, shows its progress in the activity list, and reports whether it succeeded. The client retries by
 * itself. If it gives up without learning the outcome, the user can continue with the same idempotency key.
 */
export function act(edge: EdgeClient, title: string, request: (options: CallOptions) => Promise<unknown>): Promise<boolean> {
  const entry = element("li", "");
  byId("activity").prepend(entry);
  const show = (state: string, ...note: (Node | string)[]) => {
    entry.className = state;
    entry.replaceChildren(title, element("small", "", ...note));
  };
  let key: string | undefined;
  let unknown = false;
  const run = async (): Promise<boolean> => {
    show("pending");
    try {
      key ??= await edge.newIdempotencyKey();
      await request({ headers: { "idempotency-key": key } });
      show("done");
      return true;
    } catch (error) {
      if (error instanceof CommittedError) { // only the response is missing
        show("done");
        return true;
      }
      unknown = error instanceof UnknownOutcomeError || (unknown && !(error instanceof EdgeError && isRecorded(error)));
      if (unknown) {
        show("unknown", "This may or may not have happened. ", button("Try again", "retry", run));
      } else if (error instanceof EdgeError && (error.retryAfterMs !== undefined || [Code.Unavailable, Code.DeadlineExceeded].includes(error.code))) {
        show("failed", `${error.rawMessage} `, button("Try again", "retry", run));
      } else {
        show("failed", error instanceof EdgeError ? error.rawMessage : String(error));
      }
      return false;
    }
  };
  return run();
}
