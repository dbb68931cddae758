import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { fromBinary } from "@bufbuild/protobuf";
import { Window } from "happy-dom";
import { createElement, startTransition, StrictMode, useEffect, useOptimistic, useState } from "react";
import { createRoot } from "react-dom/client";
import { renderToString } from "react-dom/server";
import {
  InstanceEvent_Kind as Instance,
  InstanceEventSchema,
  ListEventSchema,
  QueryEventSchema,
  SubscribeListRequestSchema,
  SubscribeQueryRequestSchema,
  SubscribeRequestSchema,
} from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Code, type EdgeClient } from "../src/index.js";
import { useInstance, useLiveList, useLiveQuery } from "../src/react.js";
import { account, type Call, Queue, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

const window = new Window();
Object.assign(globalThis, { window });

/** Renders a hook in strict mode. `shown` receives each text that React commits, unless it equals the previous one. */
function mount(t: TestContext, useText: (argument: string | undefined) => string) {
  const shown = new Queue<string>();
  let last = "";
  function View({ argument }: { argument: string | undefined }) {
    const text = useText(argument);
    useEffect(() => {
      if (text !== last) {
        last = text;
        shown.push(text);
      }
    });
    return text;
  }
  const root = createRoot(window.document.createElement("div") as unknown as Element);
  t.after(() => root.unmount());
  const render = (argument: string | undefined) => root.render(createElement(StrictMode, null, createElement(View, { argument })));
  return { shown, render, root };
}

function useListText(client: EdgeClient, owner: string | undefined): string {
  const { state, rows } = useLiveList(client, AccountSchema, owner === undefined ? undefined : { filter: { owner }, orderBy: "balance", limit: 5 });
  return [owner ?? "nobody", state, ...rows.map(({ key }) => key)].join(" ");
}

function useInstanceText(client: EdgeClient, key: string | undefined): string {
  const { state, row } = useInstance(client, AccountSchema, key);
  return `${state} ${row?.value.balance ?? "absent"}`;
}

function useQueryText(client: EdgeClient, id: string | undefined): string {
  const { state, value, error } = useLiveQuery(client, Bank.method.inspect, id === undefined ? undefined : { id });
  const cause = error && state !== "loading" ? Code[error.code] : "none";
  return `${id} ${state} ${value?.balance ?? cause}`;
}

function sendList(call: Call, key: string): void {
  call.send(ListEventSchema, { rows: [{ key, position: key, instance: account(1) }] });
}

test("useLiveList keeps one stream open in strict mode, and never shows the rows of an earlier filter", async (t) => {
  const { client, calls } = await setup(t);
  const { shown, render, root } = mount(t, (owner) => useListText(client, owner));
  render("alice");
  const alice = await calls.next();
  sendList(alice, "a");
  assert.deepEqual([await shown.next(), await shown.next()], ["alice loading", "alice live a"]);

  render("alice"); // an equal filter in a new object
  alice.send(ListEventSchema, { removed: ["a"] });
  assert.equal(await shown.next(), "alice live");
  sendList(alice, "c");
  assert.equal(await shown.next(), "alice live c");

  render(undefined);
  await once(alice.response, "close");
  render("bob");
  const bob = await calls.next();
  const { filter, orderBy, limit } = bob.input(SubscribeListRequestSchema);
  assert.deepEqual([filter, orderBy, limit], ['owner = "bob"', "balance", 5]);
  sendList(bob, "b");
  assert.deepEqual([await shown.next(), await shown.next(), await shown.next()], ["nobody loading", "bob loading", "bob live b"]);
  root.unmount();
  await once(bob.response, "close");
});

test("useInstance follows an instance through a reconnect, a deletion and a revocation", async (t) => {
  const { client, calls } = await setup(t);
  const { shown, render } = mount(t, (key) => useInstanceText(client, key));
  const current = { kind: Instance.CURRENT, version: 1n, instance: account(5) };
  render("a");
  let call = await calls.next();
  call.send(InstanceEventSchema, current);
  assert.deepEqual([await shown.next(), await shown.next()], ["loading absent", "live 5"]);

  call.drop();
  assert.equal(await shown.next(), "reconnecting 5");
  call = await calls.next();
  call.send(InstanceEventSchema, current);
  assert.equal(await shown.next(), "live 5");

  call.send(InstanceEventSchema, { kind: Instance.CHANGED });
  assert.equal(await shown.next(), "live absent");
  assert.equal(call.input(SubscribeRequestSchema).key, "a");
  call.send(InstanceEventSchema, { ...current, instance: account(6) });
  assert.equal(await shown.next(), "live 6");

  call.fail({ code: Code.PermissionDenied });
  assert.equal(await shown.next(), "failed absent");
});

test("useLiveQuery follows a function through its error, a reconnect and a revocation", async (t) => {
  const { client, calls } = await setup(t);
  const { shown, render } = mount(t, (id) => useQueryText(client, id));
  const notFound = { error: { code: Code.NotFound, message: "no such account" } };
  render("a");
  let call = await calls.next();
  const { service, method, request } = call.input(SubscribeQueryRequestSchema);
  assert.deepEqual([service, method, fromBinary(AccountSchema, request).id], ["bank.v1.Bank", "Inspect", "a"]);
  call.send(QueryEventSchema, { heartbeat: true }, notFound);
  assert.deepEqual([await shown.next(), await shown.next()], ["a loading none", "a rejected NotFound"]);

  for (const [event, meanwhile, text] of [
    [notFound, "a reconnecting Unavailable", "a rejected NotFound"],
    [{ response: account(5) }, "a reconnecting Unavailable", "a live 5"],
    [{ response: account(5) }, "a reconnecting 5", "a live 5"],
  ] as const) {
    call.drop();
    assert.equal(await shown.next(), meanwhile);
    call = await calls.next();
    call.send(QueryEventSchema, event);
    assert.equal(await shown.next(), text);
  }

  call.send(QueryEventSchema, notFound);
  assert.equal(await shown.next(), "a rejected NotFound");
  call.send(QueryEventSchema, { response: account(6) });
  assert.equal(await shown.next(), "a live 6");

  render("b");
  assert.equal(await shown.next(), "b loading none");
  call = await calls.next();
  call.send(QueryEventSchema, { response: account(7) });
  assert.equal(await shown.next(), "b live 7");
  call.fail({ code: Code.PermissionDenied });
  assert.equal(await shown.next(), "b failed PermissionDenied");
});

test("useLiveQuery subscribes again only for a request with another meaning", async (t) => {
  const { client, calls } = await setup(t);
  const requests = {
    first: { balance: 1n, labels: { a: "1", b: "2" }, interestRate: Infinity },
    equal: { interestRate: Infinity, labels: { b: "2", a: "1" }, balance: 1n, owner: "", tags: [] },
    other: { balance: 1n, labels: { a: "1", b: "2" }, interestRate: -Infinity },
    invalid: { balance: 1n << 64n },
  };
  const { shown, render } = mount(t, (name) => `${name} ${useLiveQuery(client, Bank.method.inspect, requests[name as keyof typeof requests]).state}`);
  render(undefined);
  assert.equal(await shown.next(), "undefined loading");
  render("first");
  const call = await calls.next();
  call.send(QueryEventSchema, { response: account(5) });
  assert.deepEqual([await shown.next(), await shown.next()], ["first loading", "first live"]);
  render("equal");
  assert.equal(await shown.next(), "equal live");
  render("other");
  await Promise.all([once(call.response, "close"), calls.next()]);
  assert.equal(await shown.next(), "other loading");
  render("invalid");
  assert.deepEqual([await shown.next(), await shown.next()], ["invalid loading", "invalid failed"]);
});

test("useInstance ends its stream when the component unmounts", async (t) => {
  const { client, calls } = await setup(t);
  const { render, root } = mount(t, (key) => useInstanceText(client, key));
  render("a");
  const call = await calls.next();
  root.unmount();
  await once(call.response, "close");
});

test("components share a subscription until the last one unmounts, and it outlasts a passing refusal", async (t) => {
  const { client, calls } = await setup(t);
  const hooks = [
    [useInstanceText, "live 5", (call: Call) => call.send(InstanceEventSchema, { kind: Instance.CURRENT, instance: account(5) })],
    [useListText, "a live b", (call: Call) => sendList(call, "b")],
    [useQueryText, "a live 5", (call: Call) => call.send(QueryEventSchema, { response: account(5) })],
  ] as const;
  for (const [useText, live, send] of hooks) {
    const views = Array.from({ length: 120 }, () => mount(t, (key) => useText(client, key)));
    views.forEach(({ render }) => render("a"));
    await Promise.all(views.map(({ shown }) => shown.next()));
    (await calls.next()).fail({ code: Code.ResourceExhausted, reason: "TOO_MANY_SUBSCRIPTIONS", retryMs: 1 });
    const call = await calls.next();
    views.shift()!.root.unmount(); // the one that has started the subscription
    send(call);
    for (const { shown } of views) {
      assert.equal(await shown.next(), live);
    }
    const late = mount(t, (key) => useText(client, key));
    late.render("a");
    assert.equal(await late.shown.next(), live);
    [...views, late].forEach(({ root }) => root.unmount());
    await once(call.response, "close");
  }
});

test("useLiveList keeps its rows while the limit changes, but not for another filter or client", async (t) => {
  const [first, second] = [await setup(t), await setup(t)];
  const { shown, render } = mount(t, (argument = "") => {
    const [owner, limit, other] = argument.split(" ");
    const { state, rows } = useLiveList((other ? second : first).client, AccountSchema, { filter: { owner }, limit: Number(limit) });
    return `${state} ${rows.map(({ key }) => key).join("")}`;
  });
  for (const [argument, { calls }, meanwhile, keys] of [
    ["ann 2", first, "", "ab"],
    ["ann 3", first, "ab", "abc"],
    ["ann 1", first, "a", "a"],
    ["bob 1", first, "", "x"],
    ["bob 1 other", second, "", "y"],
  ] as const) {
    render(argument);
    assert.equal(await shown.next(), `loading ${meanwhile}`);
    (await calls.next()).send(ListEventSchema, { rows: [...keys].map((key, index) => ({ key, index, instance: account(1) })) });
    assert.equal(await shown.next(), `live ${keys}`);
  }
});

test("an invalid query fails the list instead of the render", async (t) => {
  const { client } = await setup(t);
  const { shown, render } = mount(t, (owner) => useLiveList(client, AccountSchema, { filter: { owner } }).state);
  render(undefined);
  assert.deepEqual([await shown.next(), await shown.next()], ["loading", "failed"]);
});

test("a hook whose arguments change with each render warns, and does not render in a loop", async (t) => {
  const { client, calls } = await setup(t);
  const warnings = new Queue<string>();
  t.mock.method(console, "warn", (text: string) => warnings.push(text));
  let renders = 0;
  const hooks = [
    () => useLiveList(client, AccountSchema, { filter: { "openedAt >": new Date(++renders) } }),
    () => useInstance(client, AccountSchema, String(++renders)),
    () => useLiveQuery(client, Bank.method.inspect, { balance: BigInt(++renders) }),
  ];
  for (const useUnsettled of hooks) {
    const { shown, render, root } = mount(t, (argument) => `${argument} ${useUnsettled().state}`);
    renders = 0;
    for (let i = 0; i < 20; i++) {
      render(String(i));
      assert.equal(await shown.next(), `${i} loading`);
      await calls.next();
    }
    assert.match(await warnings.next(), /new Date\(\)/);
    assert.equal(renders, 40); // strict mode renders twice
    root.unmount();
  }
});

test("a query that keeps its time loads, and causes no warning however often it changes", async (t) => {
  const { client: edge, calls } = await setup(t);
  const warn = t.mock.method(console, "warn");
  const { shown, render } = mount(t, (owner) => {
    const [since] = useState(() => new Date());
    const { state } = useLiveList(edge, AccountSchema, { filter: { owner, "openedAt >": since } });
    return state;
  });
  for (let i = 0; i < 25; i++) {
    render(String(i));
    sendList(await calls.next(), "a");
    assert.deepEqual([await shown.next(), await shown.next()], ["loading", "live"]);
  }
  assert.equal(warn.mock.callCount(), 0);
});

test("the hooks render on a server", async (t) => {
  const { client } = await setup(t);
  const View = () => `${useListText(client, "alice")}, ${useInstanceText(client, "a")}, ${useQueryText(client, "a")}`;
  assert.equal(renderToString(createElement(View)), "alice loading, loading absent, a loading none");
});

test("an optimistic row neither vanishes nor appears twice while sync waits for it", async (t) => {
  for (const arrivesFirst of [false, true]) {
    const { client, calls } = await setup(t);
    const written = new Queue<void>();
    let add = (_: string) => {};
    const { shown, render } = mount(t, () => {
      const { state, rows } = useLiveList(client, AccountSchema, {});
      const saved = rows.map(({ key }) => key);
      const [keys, addKey] = useOptimistic(saved, (all, key: string) => (all.includes(key) ? all : [...all, `${key}?`]));
      add = (key) =>
        startTransition(async () => {
          addKey(key);
          await written.next();
          await client.sync();
        });
      return [state, ...keys].join(" ");
    });
    render(undefined);
    const first = await calls.next();
    const closed = once(first.response, "close");
    first.send(ListEventSchema, {});
    assert.deepEqual([await shown.next(), await shown.next()], ["loading", "live"]);
    add("a");
    assert.equal(await shown.next(), "live a?");
    if (arrivesFirst) {
      sendList(first, "a");
      assert.equal(await shown.next(), "live a");
    }
    written.push();
    const second = await calls.next();
    if (arrivesFirst) {
      second.send(ListEventSchema, {});
    } else {
      sendList(second, "a");
      assert.equal(await shown.next(), "live a");
    }
    await closed;
    second.send(ListEventSchema, { rows: [{ key: "b", index: 1, instance: account(1) }] });
    assert.equal(await shown.next(), "live a b");
  }
});
