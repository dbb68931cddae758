import { base64Decode } from "@bufbuild/protobuf/wire";
import { Code } from "@connectrpc/connect";
import { type EdgeError, localError } from "./errors.js";

/**
 * TokenProvider returns a bearer token. The client keeps the token until an edge rejects it, and then calls the
 * provider with `refresh` set. A client acts for one user, so it rejects a JWT whose issuer or subject differs from
 * that of its first. Whether a retry has the same caller as its first attempt is for the edge to decide; see
 * newIdempotencyKey.
 *
 * The provider returns undefined or null if nobody is signed in. Before its first token, the client then acts as an
 * anonymous user and asks again for each attempt, and a subscription that needs a user stays "loading". After its first
 * token, that is a sign-out, which fails calls and subscriptions with Unauthenticated. To make calls wait for a sign-in
 * that is still loading, return a promise. An exception is a temporary failure, after which the client tries again.
 */
export type TokenProvider = (request: { refresh: boolean }) => string | null | undefined | Promise<string | null | undefined>;

/** Tokens caches the current token. Concurrent calls share one call of the provider. */
export class Tokens {
  readonly #source: string | TokenProvider | undefined;
  readonly #watchers = new Set<(refusal?: EdgeError) => void>();
  #token: string | undefined;
  #pending: Promise<string | undefined> | undefined;
  #refresh = false;
  /** The number of calls of `forget`. */
  #generation = 0;
  #hadToken = false;
  /** The user of the first JWT. */
  #user: string | undefined;

  constructor(source: string | TokenProvider | undefined) {
    this.#source = source;
  }

  /** The token that `get` would return without asking the provider. */
  get cached(): string | undefined {
    return typeof this.#source === "function" ? this.#token : this.#source;
  }

  /** Returns the token, or undefined if the client has no credentials. */
  async get(): Promise<string | undefined> {
    if (typeof this.#source !== "function") {
      return this.#source;
    }
    if (this.#token === undefined && !this.#pending) {
      const generation = this.#generation;
      this.#pending = this.#fetch(this.#source).finally(() => generation === this.#generation && (this.#pending = undefined));
    }
    return this.#token ?? this.#pending;
  }

  /** Discards a token that an edge has rejected, and reports whether `get` can return another. */
  reject(token: string | undefined): boolean {
    if (token !== undefined && token === this.#token) {
      this.#token = undefined;
      this.#refresh = true;
    }
    return typeof this.#source === "function";
  }

  /** Makes `get` ask the provider again. */
  forget(): void {
    this.#token = undefined;
    this.#pending = undefined; // that call of the provider may hang for as long as the device is offline
    this.#generation++;
  }

  /**
   * Calls the watcher, until the signal aborts, when the user signs in or out. A new token for the same user is neither. After
   * a sign-out, it gets the error of `get`.
   */
  watch(signal: AbortSignal, watcher: (refusal?: EdgeError) => void): void {
    if (!signal.aborted) {
      this.#watchers.add(watcher);
      signal.addEventListener("abort", () => this.#watchers.delete(watcher));
    }
  }

  async #fetch(provider: TokenProvider): Promise<string | undefined> {
    const generation = this.#generation;
    let token: string | null | undefined;
    try {
      token = await provider({ refresh: this.#refresh });
    } catch (cause) {
      throw localError(Code.Unavailable, `cannot get a token: ${cause instanceof Error ? cause.message : cause}`, cause);
    }
    if (generation !== this.#generation) { // the answer may be from before a sign-out
      return this.get();
    }
    if (!token && !this.#hadToken) {
      return undefined;
    }
    if (!token) {
      throw this.#signOut("the user is signed out");
    }
    // Someone else may have signed in, in another tab. The pending requests and the rows of live lists are not theirs.
    const user = userOf(token);
    if (user !== (this.#user ??= user)) {
      throw this.#signOut("the new token names another user; close this client, and create one for that user");
    }
    if (!this.#hadToken) {
      this.#hadToken = true;
      this.#userChanged();
    }
    this.#refresh = false;
    this.#token = token;
    return token;
  }

  #signOut(message: string): EdgeError {
    const refusal = localError(Code.Unauthenticated, message);
    this.#userChanged(refusal);
    return refusal;
  }

  #userChanged(refusal?: EdgeError): void {
    [...this.#watchers].forEach((watcher) => watcher(refusal));
  }
}

/** userOf returns the issuer and subject of a JWT, without verifying it. It returns undefined for any other token. */
function userOf(token: string): string | undefined {
  try {
    const { iss, sub } = JSON.parse(new TextDecoder().decode(base64Decode(token.split(".")[1] ?? ""))) as Record<string, unknown>;
    return typeof sub === "string" ? JSON.stringify([iss, sub]) : undefined;
  } catch {
    return undefined;
  }
}
