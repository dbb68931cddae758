import { base64Decode } from "@bufbuild/protobuf/wire";
import { Code } from "@connectrpc/connect";
import { localError } from "./errors.js";

/**
 * TokenProvider returns a bearer token. The client keeps the token until an edge rejects it, and then calls the
 * provider with `refresh` set. A client acts for one user, so it rejects a JWT whose issuer or subject differs from
 * that of its first. Whether a retry has the same caller as its first attempt is for the edge to decide; see
 * newIdempotencyKey.
 *
 * The provider returns undefined or null if the user has signed out, which fails the client's calls and subscriptions
 * with Unauthenticated. An exception is a temporary failure, with the code Unavailable: subscriptions keep trying.
 */
export type TokenProvider = (request: { refresh: boolean }) => string | null | undefined | Promise<string | null | undefined>;

/** Tokens caches the current token. Concurrent calls share one call of the provider. */
export class Tokens {
  readonly #source: string | TokenProvider | undefined;
  #token: string | undefined;
  #pending: Promise<string> | undefined;
  #refresh = false;
  /** The user of the first JWT. */
  #user: string | undefined;

  constructor(source: string | TokenProvider | undefined) {
    this.#source = source;
  }

  /** Returns the token, or undefined if the client has no credentials. */
  async get(): Promise<string | undefined> {
    if (typeof this.#source !== "function") {
      return this.#source;
    }
    return this.#token ?? (this.#pending ??= this.#fetch(this.#source).finally(() => (this.#pending = undefined)));
  }

  /** Discards a token that an edge has rejected, and reports whether `get` can return another. */
  reject(token: string | undefined): boolean {
    if (token === this.#token) {
      this.#token = undefined;
      this.#refresh = true;
    }
    return typeof this.#source === "function";
  }

  async #fetch(provider: TokenProvider): Promise<string> {
    let token: string | null | undefined;
    try {
      token = await provider({ refresh: this.#refresh });
    } catch (cause) {
      throw localError(Code.Unavailable, `cannot get a token: ${cause instanceof Error ? cause.message : cause}`, cause);
    }
    if (!token) {
      throw localError(Code.Unauthenticated, "the user is signed out");
    }
    // Someone else may have signed in, in another tab. The pending requests and the rows of live lists are not theirs.
    const user = userOf(token);
    if (user !== (this.#user ??= user)) {
      throw localError(Code.Unauthenticated, "the new token names another user; close this client, and create one for that user");
    }
    return (this.#token = token);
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
