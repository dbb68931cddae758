import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ListEventSchema } from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Accounts, Code, type LoginSnapshot, NotSentError, UnknownOutcomeError } from "../src/index.js";
import { account, failure, jwt, Queue, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

/** AuthCall is a request to a route under /auth. The test responds to it. */
interface AuthCall {
  route: string;
  respond(response: Response | Promise<never>): void;
}

const token = (name: string, serial = 1) => jwt({ sub: name, serial });

function login(name: string, serial = 1): Response {
  return Response.json({ user: { id: `account|${name}`, email: "", name, email_confirmed: false }, access_token: token(name, serial) });
}

function refusal(status: number, code: Code, reason: string, retryDelay?: string): Response {
  const details = [
    { "@type": "type.googleapis.com/google.rpc.ErrorInfo", reason },
    { "@type": "type.googleapis.com/google.rpc.Help" },
    ...(retryDelay ? [{ "@type": "type.googleapis.com/google.rpc.RetryInfo", retryDelay }] : []),
  ];
  return Response.json({ code, message: "refused", details }, { status });
}

const notLoggedIn = () => refusal(401, Code.Unauthenticated, "NOT_LOGGED_IN");

/** Opens a page on a fake edge. `auth` returns its next request to /auth, and `changes` has each snapshot after the first. */
async function open(t: TestContext, timeoutMs = 600_000) {
  const { client, calls } = await setup(t);
  const requests = new Queue<AuthCall>();
  const fetch: typeof globalThis.fetch = (url, init) => {
    const [, route] = String(url).split("/auth/");
    return route === undefined ? globalThis.fetch(url, init) : new Promise((respond) => requests.push({ route, respond }));
  };
  const accounts = new Accounts({ url: client.url, fetch, backoffMs: 1, timeoutMs, idleMs: 600_000 });
  t.after(() => accounts.close());
  const changes = new Queue<LoginSnapshot>();
  accounts.subscribe((snapshot) => snapshot.loading || changes.push(snapshot));
  const auth = async (route: string) => {
    const request = await requests.next();
    assert.equal(request.route, route);
    return request;
  };
  return { accounts, calls, auth, changes };
}

/** Opens a page on which Ann is logged in, with a live list that has one row. */
async function openAsAnn(t: TestContext) {
  const page = await open(t);
  const { edge } = page.accounts.snapshot();
  const list = edge.liveList(AccountSchema);
  (await page.auth("refresh")).respond(login("ann"));
  assert.equal((await page.changes.next()).edge, edge, "what a page opens while it loads belongs to the restored user");
  const stream = await page.calls.next();
  assert.equal(stream.headers.authorization, `Bearer ${token("ann")}`);
  stream.send(ListEventSchema, { rows: [{ key: "a", position: "1", instance: account(1) }] });
  await list.until();
  return { ...page, edge, list, stream };
}

test("a new token changes neither the login nor a live list", async (t) => {
  const { auth, calls, changes, edge, list, stream } = await openAsAnn(t);
  const shown = new Set();
  list.subscribe((snapshot) => shown.add(snapshot));
  stream.fail({ code: Code.Unauthenticated });
  (await auth("refresh")).respond(new Response("<h1>502</h1>", { status: 502 })); // only NOT_LOGGED_IN is a logout
  (await auth("refresh")).respond(login("ann", 2));
  const reopened = await calls.next();
  assert.equal(reopened.headers.authorization, `Bearer ${token("ann", 2)}`);

  // This token expires just as the list is opened again.
  const synced = edge.sync();
  reopened.send(ListEventSchema, {});
  (await calls.next()).fail({ code: Code.Unauthenticated });
  (await auth("refresh")).respond(login("ann", 3));
  (await calls.next()).send(ListEventSchema, {});
  await synced;
  assert.equal(shown.size, 1);
  assert.deepEqual(changes.values, []);
});

test("a logout overtakes waiting writes, ends them, and drops the user's data", async (t) => {
  const { accounts, auth, calls, edge, list } = await openAsAnn(t);
  const sent = failure(edge.service(Bank).deposit({}));
  const waiting = failure(edge.service(Bank).deposit({}));
  await calls.next();
  const done = accounts.logOut();
  (await auth("logout")).respond(Promise.reject(new TypeError("offline")));
  (await auth("logout")).respond(Response.json({}));
  await done;
  assert.ok((await sent) instanceof UnknownOutcomeError);
  assert.ok((await waiting) instanceof NotSentError);
  assert.equal((await failure(list.until(() => false))).reason, "USER_CHANGED");
  assert.deepEqual(list.snapshot().rows, []);
  assert.equal(accounts.snapshot().user, undefined);
  assert.notEqual(accounts.snapshot().edge, edge);
});

test("a write that waits for a token is not sent with that of another user", async (t) => {
  const { auth, calls, changes, edge } = await openAsAnn(t);
  const write = failure(edge.service(Bank).deposit({}));
  (await calls.next()).fail({ code: Code.Unauthenticated });
  (await auth("refresh")).respond(login("bob"));
  assert.equal((await write).reason, "USER_CHANGED");
  assert.equal((await changes.next()).user?.name, "bob");
});

test("a refresh that hangs blocks neither public data nor a login, and cannot undo it", async (t) => {
  const { accounts, auth, calls, changes } = await open(t);
  const hanging = await auth("refresh");
  accounts.snapshot().edge.liveList(AccountSchema);
  assert.equal((await calls.next()).headers.authorization, undefined);
  assert.equal((await changes.next()).user, undefined);
  const done = accounts.logIn("bob", "password");
  (await auth("login")).respond(login("bob"));
  await done;
  hanging.respond(notLoggedIn());
  await auth("refresh");
  assert.deepEqual(changes.values.map(({ user }) => user?.name), ["bob"]);
});

test("a tab follows the login and the logout of another", async (t) => {
  const [first, second] = [await open(t), await open(t)];
  for (const tab of [first, second]) {
    (await tab.auth("refresh")).respond(notLoggedIn());
    assert.equal((await tab.changes.next()).user, undefined);
  }
  void first.accounts.logIn("ann", "password");
  (await first.auth("login")).respond(login("ann"));
  (await second.auth("refresh")).respond(login("ann"));
  assert.equal((await second.changes.next()).user?.name, "ann");
  void first.accounts.logOut();
  (await first.auth("logout")).respond(Response.json({}));
  assert.equal((await second.changes.next()).user, undefined, "that needs no answer from an edge");
});

test("only a request that is safe to repeat is repeated", async (t) => {
  const { accounts, auth } = await open(t);
  (await auth("refresh")).respond(notLoggedIn());
  const locked = failure(accounts.logIn("ann", "guess"));
  (await auth("login")).respond(refusal(429, Code.ResourceExhausted, "TOO_MANY_ATTEMPTS", "360s"));
  assert.equal((await locked).retryAfterMs, 360_000);

  const signUp = failure(accounts.signUp({ name: "ann", password: "password" }));
  (await auth("signup")).respond(refusal(429, Code.ResourceExhausted, "OVERLOADED", "0.001s"));
  (await auth("signup")).respond(Promise.reject(new TypeError("the connection broke")));
  assert.ok((await signUp) instanceof UnknownOutcomeError);
  await auth("refresh"); // the cookie may have arrived
});

test("a logout takes effect offline, and the next page completes it instead of restoring the login", async (t) => {
  const items = new Map<string, string>();
  const localStorage = { getItem: (key: string) => items.get(key) ?? null, setItem: items.set.bind(items), removeItem: items.delete.bind(items) };
  Object.defineProperty(globalThis, "localStorage", { value: localStorage, configurable: true });
  t.after(() => Reflect.deleteProperty(globalThis, "localStorage"));
  const { accounts, auth, list } = await openAsAnn(t);
  const unconfirmed = failure(accounts.logOut());
  await auth("logout");
  assert.equal(accounts.snapshot().user, undefined);
  await failure(list.until(() => false));
  assert.deepEqual(list.snapshot().rows, []);
  accounts.close();
  await unconfirmed;

  const next = await open(t);
  (await next.auth("logout")).respond(Response.json({}));
  assert.equal((await next.changes.next()).user, undefined);
  assert.equal(items.size, 0);
});

test("a login that is still under way cannot undo a later logout", async (t) => {
  const { accounts, auth } = await openAsAnn(t);
  const late = failure(accounts.logIn("bob", "password"));
  const slow = await auth("login");
  const done = accounts.logOut();
  (await auth("logout")).respond(Response.json({}));
  await done;
  slow.respond(login("bob"));
  assert.equal((await late).code, Code.Canceled);
  assert.equal(accounts.snapshot().user, undefined);
});

test("a login that has failed without a response is not hidden until the next reload", async (t) => {
  const { accounts, auth, changes } = await open(t, 1);
  (await auth("refresh")).respond(notLoggedIn());
  await changes.next();
  const lost = failure(accounts.logIn("ann", "password"));
  await auth("login");
  assert.equal((await lost).code, Code.DeadlineExceeded);
  (await auth("refresh")).respond(login("ann"));
  assert.equal((await changes.next()).user?.name, "ann");
});

test("a reply without a token keeps the login, and shows a changed user at once", async (t) => {
  const { accounts, auth, calls, changes, edge } = await openAsAnn(t);
  const signedUp = accounts.signUp({ email: "bob@example.com", password: "secret" });
  (await auth("signup")).respond(Response.json({ confirmation_sent: true }));
  assert.deepEqual(await signedUp, { confirmationSent: true, newAccount: false });
  assert.equal(accounts.snapshot().user?.name, "ann");

  const renamed = accounts.changeName("secret", "Ann Lee");
  const user = { id: "account|ann", email: "", name: "Ann Lee", email_confirmed: false, providers: ["google"] };
  (await auth("change-name")).respond(Response.json({ user }));
  await renamed;
  const changed = await changes.next();
  assert.deepEqual([changed.user?.name, changed.user?.providers, changed.edge], ["Ann Lee", ["google"], edge]);
  edge.tokenChanged();
  const write = failure(edge.service(Bank).deposit({}));
  const call = await calls.next();
  assert.equal(call.headers.authorization, `Bearer ${token("ann")}`);
  call.fail({ code: Code.NotFound });
  await write;
});

test("a sign-up that only mails a link does not cancel a logout that no edge has heard of", async (t) => {
  const { accounts, auth } = await openAsAnn(t);
  const loggedOut = failure(accounts.logOut());
  await auth("logout"); // it is lost
  const signedUp = accounts.signUp({ email: "bob@example.com", password: "secret" });
  const signUp = await auth("signup");
  await loggedOut;
  await auth("logout"); // and so is the next
  signUp.respond(Response.json({ confirmation_sent: true }));
  await signedUp;
  (await auth("logout")).respond(Response.json({}));
  assert.equal(accounts.snapshot().user, undefined);
});

test("a link that gives a new account says so, and logs in", async (t) => {
  const { accounts, auth } = await openAsAnn(t);
  const confirmed = accounts.confirm("token");
  (await auth("confirm")).respond(Response.json({ ...(await login("bob").json()), notice: "NEW_ACCOUNT" }));
  assert.equal((await confirmed).newAccount, true);
  assert.equal(accounts.snapshot().user?.name, "bob");
});

test("a provider's address must be a web address", async (t) => {
  const { accounts, auth } = await openAsAnn(t);
  const refused = failure(accounts.signInWith("oidc"));
  (await auth("provider-start")).respond(Response.json({ url: "ftp://provider.example/" }));
  assert.equal((await refused).code, Code.FailedPrecondition);
});

test("a provider that is down is reported at once", async (t) => {
  const { accounts, auth } = await openAsAnn(t);
  const refused = failure(accounts.signInWith("oidc"));
  (await auth("provider-start")).respond(refusal(503, Code.Unavailable, "UNAVAILABLE"));
  assert.equal((await refused).rawMessage, "refused");
});
