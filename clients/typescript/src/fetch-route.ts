import { Code } from "@connectrpc/connect";
import { authorized } from "./edges.js";
import {
  attemptError, blamesEdge, CommittedError, EdgeError, fromJSON, isFinal, leavesDoubt, localError, neverConnected,
  NotSentError, UnknownOutcomeError,
} from "./errors.js";
import type { Parts } from "./request.js";
import type { Scope } from "./scope.js";

/** The codes for the statuses of an error that is not in the edge's format, such as one from Go's http.Error. */
const codes: Record<number, Code> = {
  401: Code.Unauthenticated,
  403: Code.PermissionDenied,
  404: Code.NotFound,
  413: Code.ResourceExhausted,
  429: Code.ResourceExhausted,
};

/**
 * fetchRoute sends a request to one of the application's HTTP routes. `closed` aborts when the client is closed.
 *
 * Unlike a method, a route may be public and ignore idempotency keys, so a write is repeated only after an answer which
 * says that it had no effect.
 */
export async function fetchRoute(parts: Parts, closed: AbortSignal, path: string, init: RequestInit): Promise<Response> {
  // The path is appended to the edge's URL. Anything else could make another host receive the token.
  if (!/^\/(?![/\\])/.test(path)) {
    throw localError(Code.InvalidArgument, `"${path}" must be a path, such as /report.csv; only an edge may get the token`);
  }
  const { edges, network, session } = parts;
  const writes = !["GET", "HEAD"].includes(init.method?.toUpperCase() ?? "GET");
  const replayable = !(init.body instanceof ReadableStream);
  // The scope covers only the waits between attempts. A transfer may take any time, and the body outlasts this function.
  const scope = edges.enter(init.signal ?? undefined);
  scope.expireIn(edges.limits.timeoutMs);
  edges.tokens.watch(scope.signal, (refusal) => refusal && scope.end(refusal));
  const signal = AbortSignal.any(init.signal ? [closed, init.signal] : [closed]);
  let refreshed = false;
  let last: EdgeError | undefined;
  try {
    for (let attempt = 1; ; attempt++) {
      let token: string | undefined;
      try {
        token = await prepare(parts, scope, last ? edges.delay(attempt - 1, last) : undefined);
      } catch (thrown) {
        const error = last && scope.error?.code === Code.DeadlineExceeded ? last : (thrown as EdgeError);
        throw writes && (!last || neverConnected(last)) ? new NotSentError(error) : error;
      }

      const edge = edges.current;
      const headers = authorized(init.headers, token);
      try {
        const response = await edges.fetch(edge.url + path, { ...init, headers, signal });
        session.join(response.headers.get("rkcy-txn-id") ?? "");
        if (response.status < 400) {
          return response;
        }
        last = await errorOf(response, edge.url);
      } catch (thrown) {
        last = signal.aborted ? canceled(signal) : attemptError(thrown, edge.url);
      }
      network.failed(edge, last);

      if (writes && last.info["outcome"] === "kept") {
        throw new CommittedError(last);
      }
      if (writes && leavesDoubt(last) && !neverConnected(last)) {
        throw new UnknownOutcomeError(last, headers.get("idempotency-key") ?? undefined);
      }
      let retry = blamesEdge(last) || (last.retryAfterMs ?? Infinity) < edges.limits.timeoutMs;
      if (last.code === Code.Unauthenticated && !isFinal(last)) {
        retry = edges.tokens.reject(token) && !refreshed;
        refreshed = true;
      }
      if (!retry || !replayable) {
        throw last;
      }
      edges.reportRetry(last, edge);
    }
  } finally {
    scope.end();
  }
}

/** prepare waits for the end of a backoff and for an edge that answers, and returns the token. */
async function prepare({ edges, network }: Parts, scope: Scope, backoffMs: number | undefined): Promise<string | undefined> {
  if (backoffMs !== undefined) {
    await scope.sleep(backoffMs);
  }
  await network.reachable(scope);
  return scope.wait(edges.tokens.get());
}

function canceled({ reason }: AbortSignal): EdgeError {
  return reason instanceof EdgeError ? reason : localError(Code.Canceled, "the call was canceled", reason);
}

async function errorOf(response: Response, url: string): Promise<EdgeError> {
  const text = await response.text();
  try {
    const error = new EdgeError(fromJSON(JSON.parse(text)));
    if (error.reason !== "") {
      return error;
    }
  } catch {
    // It is the handler's own format, or a proxy's.
  }
  const plain = response.headers.get("content-type")?.startsWith("text/plain") ? text.trim() : "";
  const message = plain || `the request has failed with the status ${response.status}`;
  if (response.status >= 500) { // a proxy may have passed the request on
    return attemptError(new Error(message), url);
  }
  return localError(codes[response.status] ?? Code.InvalidArgument, message);
}

/** save makes the browser save a file. */
export function save(content: Blob, name: string): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000); // Safari reads it only after asking the user
}
