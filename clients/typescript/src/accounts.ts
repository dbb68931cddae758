import { Code } from "@connectrpc/connect";
import { EdgeClient } from "./client.js";
import type { Config } from "./config.js";
import { Edges, notify } from "./edges.js";
import {
  attemptError, type EdgeError, fromJSON, isTemporary, leavesDoubt, localError, UnknownOutcomeError, userChangedError,
} from "./errors.js";
import { Scope } from "./scope.js";

/** sharedName names the lock and the channel that the tabs of an origin share, as they share the login's cookie. */
const sharedName = "rkcy-login";

/** logoutKey names the item of localStorage that exists until an edge has confirmed a logout, and has removed the cookie. */
const logoutKey = "rkcy-logout";

/** maxLoadingMs is how long a page waits to learn who is logged in, before it goes on without a user. */
const maxLoadingMs = 5_000;

/** repeatable lists the routes that can be sent again after a lost response. */
const repeatable = ["login", "logout", "send-confirmation", "send-reset"];

/** AccountsConfig configures Accounts and its clients. */
export interface AccountsConfig extends Omit<Config, "urls" | "token"> {
  /** The edge's base URL. The default is the page's origin, and an edge accepts the login's cookies from no other. */
  url?: string;
}

/** User describes an account. */
export interface User {
  /** The user's name in owner fields. It never changes. */
  readonly id: string;
  /** One of `email` and `name` may be empty. */
  readonly email: string;
  readonly name: string;
  readonly emailConfirmed: boolean;
}

/** LoginSnapshot tells who is logged in at one time. It never changes. */
export interface LoginSnapshot {
  /** True while a page that has just loaded asks for its login, but for at most 5 s. Calls and subscriptions wait for that. */
  readonly loading: boolean;
  readonly user: User | undefined;
  /**
   * The client that acts for `user`, or for an anonymous user. Each change of user replaces it. The old client's calls
   * and subscriptions then fail with the reason USER_CHANGED, so the next user neither sees its data nor sends its writes.
   */
  readonly edge: EdgeClient;
}

/** Reply is the body of a success. It has no fields if the route returns no login. */
interface Reply {
  user?: { id: string; email: string; name: string; email_confirmed: boolean };
  access_token?: string;
}

/**
 * Accounts is a page's side of the Go package accounts. It restores the login after a reload, renews its token, and
 * follows the logins and logouts of other tabs. Create one per page, outside of React.
 *
 * Its methods throw an EdgeError whose `rawMessage` is fit for the user. They do not wait for the client's writes.
 */
export class Accounts {
  readonly #config: Config;
  /** Supplies the limits, the backoff and the scopes of the requests to /auth. */
  readonly #edges: Edges;
  readonly #lifetime: Scope;
  readonly #tabs = new BroadcastChannel(sharedName);
  readonly #listeners = new Set<(snapshot: LoginSnapshot) => void>();
  /** Resolves when `loading` has become false. */
  readonly #loaded: Promise<void>;
  #snapshot: LoginSnapshot;
  #token: string | undefined;
  /** The refresh in progress, which all who need one share. */
  #refreshing: Promise<void> | undefined;
  /** Its latest attempt. Ending that discards its result, and the refresh tries again. */
  #attempt: Scope | undefined;
  /** The latest login or logout. A newer change ends it, or its next attempt would undo that change. */
  #repeating: Scope | undefined;
  /** Stands in for the item `logoutKey` if the page cannot use localStorage. */
  #unstoredLogout = false;

  /** Starts to restore the login. */
  constructor({ url = location.origin, ...config }: AccountsConfig = {}) {
    this.#config = { ...config, urls: [url] };
    this.#edges = new Edges(this.#config);
    this.#lifetime = this.#edges.enter(undefined);
    this.#snapshot = { loading: true, user: undefined, edge: this.#newClient() };
    this.#tabs.onmessage = ({ data }) => this.#follow(data as string | undefined);
    this.#loaded = this.#restore();
  }

  /** Returns the current state. */
  readonly snapshot = (): LoginSnapshot => this.#snapshot;

  /** Calls the listener now and after each change, until the returned function is called. A new token is no change. */
  readonly subscribe = (listener: (snapshot: LoginSnapshot) => void): (() => void) => {
    this.#listeners.add(listener);
    notify(() => listener(this.#snapshot));
    return () => void this.#listeners.delete(listener);
  };

  /** Creates an account with an address, a name or both, and logs in. `details` goes to the application's OnSignUp. */
  signUp({ email, name, password, details }: { email?: string; name?: string; password: string; details?: Record<string, string> }): Promise<void> {
    return this.#change("signup", { email, name, password, details });
  }

  logIn(emailOrName: string, password: string): Promise<void> {
    return this.#change("login", { email: emailOrName, password });
  }

  /**
   * Ends this browser's login. All tabs drop the user at once, even offline. If it throws, no edge has heard of the logout
   * yet, and this page or the next one to load goes on trying.
   *
   * With `everywhere`, it ends all of the user's logins. That needs an edge, so the user stays logged in until one has answered.
   */
  logOut({ everywhere = false } = {}): Promise<void> {
    const done = this.#change("logout", { everywhere });
    if (!everywhere) {
      this.#owesLogout = true;
      this.#attempt?.end();
      this.#adopt({});
      this.#tabs.postMessage(undefined);
    }
    return done;
  }

  /** Changes the password, and ends the user's logins in other browsers. */
  changePassword(password: string, newPassword: string): Promise<void> {
    return this.#change("change-password", { password, new_password: newPassword });
  }

  deleteAccount(password: string): Promise<void> {
    return this.#change("delete-account", { password });
  }

  /** Mails a link that ends in #reset=TOKEN, if the address has an account. */
  async sendReset(email: string): Promise<void> {
    await this.#call("send-reset", { email });
  }

  /** Sets a new password with the token of such a link, and logs in. */
  reset(token: string, newPassword: string): Promise<void> {
    return this.#change("reset", { token, new_password: newPassword });
  }

  /** Mails another link that ends in #confirm=TOKEN. A sign-up mails the first. */
  async sendConfirmation(): Promise<void> {
    await this.#call("send-confirmation", {});
  }

  /** Confirms an address with the token of such a link. Its user must be logged in. `user` shows it a moment later. */
  async confirm(token: string): Promise<void> {
    await this.#call("confirm", { token });
    await this.#loaded;
    this.#askAgain();
  }

  /** Closes the client, and stops following the login, without ending it. */
  close(): void {
    this.#tabs.close();
    this.#edges.close();
    this.#snapshot.edge.close();
  }

  /** True if the user has logged out, but the browser may still have the cookie, which only an edge can remove. */
  get #owesLogout(): boolean {
    try {
      return this.#unstoredLogout || localStorage.getItem(logoutKey) !== null;
    } catch {
      return false;
    }
  }

  set #owesLogout(owes: boolean) {
    this.#unstoredLogout = false;
    try {
      if (owes) {
        localStorage.setItem(logoutKey, "true");
      } else {
        localStorage.removeItem(logoutKey);
      }
    } catch {
      this.#unstoredLogout = owes;
    }
  }

  #newClient(): EdgeClient {
    const edge: EdgeClient = new EdgeClient({
      ...this.#config,
      token: async ({ refresh }) => {
        await this.#loaded;
        if (refresh && this.#snapshot.edge === edge) {
          await this.#refresh();
        }
        return this.#snapshot.edge === edge ? this.#token : undefined; // the refresh may have found another user
      },
    });
    return edge;
  }

  async #restore(): Promise<void> {
    const patience = new Scope(this.#lifetime.signal);
    patience.expireIn(maxLoadingMs);
    const unsubscribe = this.subscribe(({ loading }) => loading || patience.end()); // a login need not wait for the refresh
    await patience.wait(this.#refresh()).catch(() => {});
    patience.end();
    unsubscribe();
    if (this.#snapshot.loading) { // public data must not wait any longer. The refresh goes on, and may yet find a user
      this.#adopt({});
    }
  }

  /** Makes all tabs ask who is logged in. */
  #askAgain(): void {
    if (!this.#lifetime.error) {
      this.#tabs.postMessage(this.#snapshot.user?.id);
      this.#follow(this.#snapshot.user?.id);
    }
  }

  /** Reacts to the news that the cookie now belongs to a user, or to nobody. */
  #follow(userId: string | undefined): void {
    if (this.#snapshot.user && this.#snapshot.user.id !== userId) {
      this.#adopt({}); // without waiting for the network
    }
    this.#attempt?.end(); // it may have been answered before the change
    this.#refresh().catch(() => {});
  }

  /** Asks for a token until an edge gives one, or says that nobody is logged in. Throws only after `close`. */
  #refresh(): Promise<void> {
    this.#refreshing ??= this.#keepRefreshing();
    return this.#refreshing;
  }

  async #keepRefreshing(): Promise<void> {
    for (let failures = 1; ; failures++) {
      const attempt = new Scope(this.#lifetime.signal);
      this.#attempt = attempt;
      let error: EdgeError;
      try {
        const reply = await attempt.wait(this.#askForLogin(attempt));
        attempt.signal.throwIfAborted();
        this.#refreshing = undefined;
        return this.#adopt(reply);
      } catch (thrown) {
        error = attemptError(thrown, this.#edges.current.url);
      } finally {
        attempt.end();
      }
      if (error.code !== Code.Canceled) {
        this.#edges.reportRetry(error, this.#edges.current);
      }
      await this.#lifetime.sleep(this.#edges.delay(failures, error));
    }
  }

  /**
   * Sends one refresh. A late response would overwrite the cookie of a newer login, so it waits for the lock, and is
   * aborted if a change in any tab takes the lock away. The edge allows for a refresh whose response is lost.
   *
   * After an unconfirmed logout, a refresh would give the login to whoever uses the browser next, so it logs out instead.
   */
  async #askForLogin(attempt: Scope): Promise<Reply> {
    const post = async () => {
      attempt.expireIn(this.#edges.limits.idleMs);
      if (!this.#owesLogout) {
        return this.#post("refresh", {}, attempt);
      }
      await this.#post("logout", {}, attempt);
      attempt.signal.throwIfAborted();
      this.#owesLogout = false;
      return {};
    };
    try {
      return await (globalThis.navigator?.locks?.request(sharedName, { signal: attempt.signal }, post) ?? post());
    } catch (thrown) {
      if ((thrown as EdgeError).reason === "NOT_LOGGED_IN") {
        return {};
      }
      throw thrown;
    }
  }

  /** Calls a route that replaces or removes the cookie, and tells the other tabs. */
  async #change(route: string, body: object): Promise<void> {
    const scope = this.#edges.enter(undefined);
    const repeating = repeatable.includes(route) ? scope : undefined; // any other request must get its only response
    const supersede = (older: Scope | undefined) => older?.end(localError(Code.Canceled, "a later login or logout has replaced this one"));
    supersede(this.#repeating);
    this.#repeating = repeating;
    const change = this.#call(route, body, scope).then((reply) => {
      this.#owesLogout = false; // before the next holder of the lock would end a new login
      return reply;
    });
    // Stealing the lock, instead of waiting for it, keeps a refresh that hangs from blocking a login.
    globalThis.navigator?.locks?.request(sharedName, { steal: true }, () => change).catch(() => supersede(repeating));
    try {
      const reply = await change;
      this.#attempt?.end();
      this.#adopt(reply);
      this.#tabs.postMessage(reply.user?.id);
    } catch (error) {
      if (this.#owesLogout || leavesDoubt(error as EdgeError) || (error as EdgeError).reason === "NOT_LOGGED_IN") {
        this.#askAgain(); // the login may not be the one that the page shows
      }
      throw error;
    }
  }

  /** Calls a route until it succeeds, until another attempt would be unsafe or useless, or until the deadline. */
  async #call(route: string, body: object, scope = this.#edges.enter(undefined)): Promise<Reply> {
    const edges = this.#edges;
    scope.expireIn(edges.limits.timeoutMs);
    try {
      for (let failures = 1; ; failures++) {
        try {
          return await scope.wait(this.#post(route, body, scope));
        } catch (thrown) {
          const error = thrown as EdgeError;
          if (leavesDoubt(error) && !repeatable.includes(route)) {
            throw new UnknownOutcomeError(error, undefined);
          }
          if (!isTemporary(error) || error.reason === "TOO_MANY_ATTEMPTS") { // that wait is for the user to see
            throw error;
          }
          await scope.sleep(edges.delay(failures, error)).catch(() => Promise.reject(error));
        }
      }
    } finally {
      scope.end();
    }
  }

  async #post(route: string, body: object, scope: Scope): Promise<Reply> {
    const { url } = this.#edges.current;
    try {
      const response = await (this.#config.fetch ?? fetch)(`${url}/auth/${route}`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ ...body, cookies: true }),
        signal: scope.signal,
      });
      const reply: unknown = await response.json();
      if (!response.ok) {
        throw fromJSON(reply);
      }
      return reply as Reply;
    } catch (thrown) {
      throw scope.error ?? attemptError(thrown, url);
    }
  }

  /** Makes a login, or the lack of one, the current state. */
  #adopt(reply: Reply): void {
    const last = this.#snapshot;
    const user = reply.user && { id: reply.user.id, email: reply.user.email, name: reply.user.name, emailConfirmed: reply.user.email_confirmed };
    this.#token = reply.access_token;
    if (this.#lifetime.error || (!last.loading && JSON.stringify(user) === JSON.stringify(last.user))) {
      return;
    }
    // While loading, the client has acted for nobody yet.
    const keepsClient = last.loading || user?.id === last.user?.id;
    if (!keepsClient) {
      last.edge.close(userChangedError());
    }
    this.#snapshot = { loading: false, user, edge: keepsClient ? last.edge : this.#newClient() };
    for (const listener of [...this.#listeners]) {
      notify(() => listener(this.#snapshot));
    }
  }
}
