import { Code } from "@connectrpc/connect";
import { EdgeClient, networks } from "./client.js";
import type { Config } from "./config.js";
import { Edges, notify } from "./edges.js";
import {
  attemptError, type EdgeError, fromJSON, isTemporary, leavesDoubt, localError, NotSentError, UnknownOutcomeError,
  userChangedError,
} from "./errors.js";
import { Scope } from "./scope.js";
import { type AccountOptions, type AccountResult, optionsOf, type Reply, resultOf, type User, userOf } from "./user.js";

/** sharedName names the lock and the channel that the tabs of an origin share, as they share the login's cookie. */
const sharedName = "rkcy-login";

/** logoutKey names the item of localStorage that exists until an edge has confirmed a logout, and has removed the cookie. */
const logoutKey = "rkcy-logout";

/** maxLoadingMs is how long a page waits to learn who is logged in, before it goes on without a user. */
const maxLoadingMs = 5_000;

/** repeatable lists the routes that can be sent again after a lost response. */
const repeatable = ["login", "logout", "options", "provider-start", "send-confirmation", "send-reset"];

/** ending lists the routes that remove the login's cookie. */
const ending = ["logout", "delete-account"];

/** AccountsConfig configures Accounts and its clients. */
export interface AccountsConfig extends Omit<Config, "urls" | "token"> {
  /** The edge's base URL. The default is the page's origin, and an edge accepts the login's cookies from no other. */
  url?: string;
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

/**
 * Accounts is a page's side of the Go package accounts. It restores the login after a reload, renews its token, and
 * follows the logins and logouts of other tabs. Create one per page, outside of React.
 *
 * Its methods throw an EdgeError whose `rawMessage` is fit for the user. They do not wait for the client's writes.
 *
 * A method that changes the account takes the current password. For a user without one, pass "". It then fails with the
 * reason REAUTHENTICATE unless the user has just signed in, so offer `signInWith` again.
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
  #options: Promise<AccountOptions> | undefined;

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

  /** Returns the application's ways of signing up and in. It waits for as long as no edge answers. */
  options(): Promise<AccountOptions> {
    this.#options ??= this.#call("options", {}, undefined, 0).then(optionsOf, (error: unknown) => {
      this.#options = undefined;
      throw error;
    });
    return this.#options;
  }

  /**
   * Signs up. With an address, it only mails a link that ends in #confirm=TOKEN, and `confirm` creates the account. With
   * just a name, it creates the account and logs in. `details` goes to the application's OnSignUp.
   *
   * With the `token` of such a link to the address, it creates the account at once, whoever has asked for that link.
   */
  async signUp(
    { email, name, password, details, token }:
      { email?: string; name?: string; password: string; details?: Record<string, string>; token?: string },
  ): Promise<AccountResult> {
    return resultOf(await this.#change("signup", { email, name, password, details, token }));
  }

  async logIn(emailOrName: string, password: string): Promise<void> {
    await this.#change("login", { email: emailOrName, password });
  }

  /**
   * Leaves the page for an identity provider, which signs the user up or in. The browser comes back with #provider=TOKEN,
   * which the page passes to `finishProvider`.
   */
  signInWith(provider: string, { details }: { details?: Record<string, string> } = {}): Promise<void> {
    return this.#visitProvider({ provider, details });
  }

  /** Like `signInWith`, but adds the provider to the account that is logged in. */
  connect(password: string, provider: string): Promise<void> {
    return this.#visitProvider({ password, provider, link: true });
  }

  /** Completes `signInWith` or `connect`. A token works once. */
  async finishProvider(token: string): Promise<AccountResult> {
    return resultOf(await this.#change("provider-finish", { token }));
  }

  /** Removes a provider from the account, unless the user would have no other way to log in. */
  async disconnect(password: string, provider: string): Promise<void> {
    await this.#change("provider-unlink", { password, provider });
  }

  /**
   * Ends this browser's login. All tabs drop the user at once, even offline. If it throws, no edge has heard of the logout
   * yet, and this page or the next one to load goes on trying.
   *
   * With `everywhere`, it ends all of the user's logins. That needs an edge, so the user stays logged in until one has answered.
   */
  async logOut({ everywhere = false } = {}): Promise<void> {
    const done = this.#change("logout", { everywhere });
    if (!everywhere) {
      this.#owesLogout = true;
      this.#attempt?.end();
      this.#adopt({});
      this.#tabs.postMessage(undefined);
    }
    await done;
  }

  /** Sets the password, and ends the user's logins in other browsers. */
  async changePassword(password: string, newPassword: string): Promise<void> {
    await this.#change("change-password", { password, new_password: newPassword });
  }

  /** Mails a link that ends in #confirm=TOKEN to a new address, which replaces the old one after `confirm`. */
  async changeEmail(password: string, newEmail: string): Promise<void> {
    await this.#change("change-email", { password, new_email: newEmail });
  }

  /** Changes the name. An empty one removes it. */
  async changeName(password: string, newName: string): Promise<void> {
    await this.#change("change-name", { password, new_name: newName });
  }

  async deleteAccount(password: string): Promise<void> {
    await this.#change("delete-account", { password });
  }

  /** Mails a link that ends in #reset=TOKEN, if the address has an account. */
  async sendReset(email: string): Promise<void> {
    await this.#call("send-reset", { email });
  }

  /** Sets a new password with the token of such a link, and logs in. */
  async reset(token: string, newPassword: string): Promise<AccountResult> {
    return resultOf(await this.#change("reset", { token, new_password: newPassword }));
  }

  /** Uses the token of such a link to let this browser log in with the old password, after too many wrong ones. */
  async unlock(token: string): Promise<void> {
    await this.#call("unlock", { token });
  }

  /** Mails a link that ends in #confirm=TOKEN to the user's address, if that is not confirmed. */
  async sendConfirmation(): Promise<void> {
    await this.#call("send-confirmation", {});
  }

  /**
   * Confirms an address with the token of a link. After a sign-up, that creates the account and logs in.
   *
   * These refusals leave the link valid. PASSWORD_REQUIRED: the sign-up came from another browser, so pass its password.
   * ALREADY_EXISTS: its name has been taken since, so pass another. NOT_LOGGED_IN: the link's user must log in first.
   */
  async confirm(token: string, { password, name }: { password?: string; name?: string } = {}): Promise<AccountResult> {
    return resultOf(await this.#change("confirm", { token, password, name }));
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

  async #visitProvider(body: object): Promise<void> {
    const { url } = await this.#call("provider-start", body);
    // The URL comes from the provider's metadata. With the scheme "javascript", it would run in this page.
    if (!url || !/^https?:\/\//.test(url)) {
      throw localError(Code.FailedPrecondition, "the provider has no valid address");
    }
    location.assign(url);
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

  /** Calls a route that may change the user, or replace or remove the cookie, and tells the other tabs. */
  async #change(route: string, body: object): Promise<Reply> {
    const scope = this.#edges.enter(undefined);
    const repeating = repeatable.includes(route) ? scope : undefined; // any other request must get its only response
    const supersede = (older: Scope | undefined) => older?.end(localError(Code.Canceled, "a later login or logout has replaced this one"));
    supersede(this.#repeating);
    this.#repeating = repeating;
    const changesCookie = (reply: Reply) => reply.access_token !== undefined || ending.includes(route);
    const change = this.#call(route, body, scope).then((reply) => {
      if (changesCookie(reply)) {
        this.#owesLogout = false; // before the next holder of the lock would end a new login
      }
      return reply;
    });
    // Stealing the lock, instead of waiting for it, keeps a refresh that hangs from blocking a login.
    globalThis.navigator?.locks?.request(sharedName, { steal: true }, () => change).catch(() => supersede(repeating));
    try {
      const reply = await change;
      const sameLogin = reply.user !== undefined && reply.user.id === this.#snapshot.user?.id;
      if (changesCookie(reply) || sameLogin) {
        this.#attempt?.end();
        this.#adopt(changesCookie(reply) ? reply : { ...reply, access_token: this.#token });
        this.#tabs.postMessage(reply.user?.id);
      } else if (reply.user || this.#owesLogout) { // the cookie is not what the page shows
        this.#askAgain();
      }
      return reply;
    } catch (error) {
      if (this.#owesLogout || leavesDoubt(error as EdgeError) || (error as EdgeError).reason === "NOT_LOGGED_IN") {
        this.#askAgain(); // the login may not be the one that the page shows
      }
      throw error;
    }
  }

  /** Calls a route until it succeeds, until another attempt would be unsafe or useless, or until the deadline. */
  async #call(
    route: string,
    body: object,
    scope = this.#edges.enter(undefined),
    timeoutMs = this.#edges.limits.timeoutMs,
  ): Promise<Reply> {
    const edges = this.#edges;
    const network = () => networks.get(this.#snapshot.edge);
    scope.expireIn(timeoutMs);
    try {
      // Only a request that has been held back is known not to have been sent. The others need not know.
      if (!repeatable.includes(route) && network()?.isSuspect) {
        await network()?.reachable(scope).catch((error: EdgeError) => Promise.reject(new NotSentError(error)));
      }
      for (let failures = 1; ; failures++) {
        try {
          return await scope.wait(this.#post(route, body, scope));
        } catch (thrown) {
          const error = thrown as EdgeError;
          if (error.code === Code.Unavailable && error.reason === "") { // no edge has answered, so the page may be offline
            network()?.suspect();
          }
          if (leavesDoubt(error) && !repeatable.includes(route)) {
            throw new UnknownOutcomeError(error, undefined);
          }
          // These waits are for the user to see, who may have another way to log in.
          const providerIsDown = route === "provider-start" && error.reason === "UNAVAILABLE";
          if (!isTemporary(error) || error.reason === "TOO_MANY_ATTEMPTS" || providerIsDown) {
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
    const user = userOf(reply);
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
