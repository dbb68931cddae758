import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { useCallback, useEffect, useMemo, useRef, useState, useSyncExternalStore } from "react";
import type { Accounts, LoginSnapshot } from "./accounts.js";
import type { EdgeClient } from "./client.js";
import { type ConnectionSnapshot, idleConnection } from "./connection.js";
import type { EdgeError } from "./errors.js";
import { type InstanceSnapshot, loadingInstance } from "./live-instance.js";
import { type ListSnapshot, type LiveList, type LiveListQuery, loadingList } from "./live-list.js";
import { loadingQuery, type QuerySnapshot } from "./live-query.js";
import type { Live, Status } from "./live.js";
import { queryText } from "./query.js";
import { snapshot as copy } from "./request.js";
import type { AccountOptions } from "./user.js";
import { type WriteSnapshot, WriteTracker } from "./write-tracker.js";

export type { InstanceSnapshot };

/**
 * useLogin returns the current user, and the client that acts for that user. Pass that client to the other hooks, which
 * then start afresh when the user changes. To reset a component's own state too, give it `key={user?.id}`.
 */
export function useLogin(accounts: Accounts): LoginSnapshot {
  return useSyncExternalStore(accounts.subscribe, accounts.snapshot);
}

/** useAccountOptions returns the application's ways of signing up and in, or undefined until they have arrived. */
export function useAccountOptions(accounts: Accounts): AccountOptions | undefined {
  const [options, setOptions] = useState<AccountOptions>();
  useEffect(() => {
    accounts.options().then(setOptions, reportUnlessClosed);
  }, [accounts]);
  return options;
}

function reportUnlessClosed(error: EdgeError): void {
  if (error.code !== Code.Canceled) {
    console.error(`rocketcycle: cannot get the options of the accounts: ${error.message}`);
  }
}

/**
 * useWrite holds the state of a button or a form. `run` calls `send` with its arguments, and does nothing while `busy` is
 * true, so a double click acts once. `send` makes a write with `edge`, or with the Accounts that `edge` comes from.
 *
 *     const buy = useWrite(edge, (seatId: string) => tickets.buy({ seatId }));
 *     <button disabled={buy.busy} onClick={() => buy.run(seat.id)}>Buy</button>
 *     <output>{buy.state === "done" ? `${buy.args?.[0]} is yours.` : buy.message}</output>
 *
 * Call it in a component that outlasts the button, or nobody sees the refusal of a seat that has just been sold.
 */
export function useWrite<Args extends unknown[], Value>(
  edge: EdgeClient,
  send: (...args: Args) => Promise<Value>,
): WriteSnapshot<Args, Value> & { readonly run: (...args: Args) => void } {
  const [tracker] = useState(() => new WriteTracker<Args, Value>());
  const snapshot = useSyncExternalStore(tracker.subscribe, tracker.snapshot, tracker.snapshot);
  return { ...snapshot, run: (...args) => void tracker.run(edge.connection, send, args) };
}

/** useConnection returns whether the client is offline, and how many of its writes are waiting. */
export function useConnection(edge: EdgeClient): ConnectionSnapshot {
  return useSyncExternalStore(edge.connection.subscribe, edge.connection.snapshot, () => idleConnection);
}

/**
 * useLiveList follows a live list while the component is mounted. The query is compared by value, so it can be an
 * object literal, but it must not have a value that changes with each render, such as `new Date()`. While it is
 * undefined, the list stays "loading" and nothing is requested.
 *
 * After a change of the limit or the order, the list is "loading", but keeps its rows until the new ones arrive. It
 * never has the rows of another filter. Components with equal queries share one subscription, and the pages that
 * `loadMore` has added to it.
 */
export function useLiveList<Desc extends DescMessage>(
  edge: EdgeClient,
  schema: Desc,
  query: LiveListQuery<Desc> | undefined,
): ListSnapshot<MessageShape<Desc>> & Pick<LiveList<Desc>, "loadMore"> {
  const text = query && identify(schema, query);
  const limit = query?.limit || undefined;
  const id = text && JSON.stringify([schema.typeName, text, limit]);
  const snapshot = useSubscription<ListSnapshot<MessageShape<Desc>>>(edge, id, loadingList, () => edge.liveList(schema, query));

  // The rows that the component has last shown for this filter.
  const shown = useMemo(() => ({ rows: snapshot.rows }), [edge, schema, text?.filter]);
  useEffect(() => {
    if (snapshot.state !== "loading") {
      shown.rows = snapshot.rows;
    }
  }, [snapshot, shown]);
  const loadMore = useCallback(
    async (count?: number) => (subscriptions.get(edge)?.get(id ?? "")?.live as LiveList<Desc> | undefined)?.loadMore(count),
    [edge, id],
  );
  return useMemo(
    () => ({ ...snapshot, rows: snapshot.state === "loading" ? shown.rows.slice(0, limit) : snapshot.rows, loadMore }),
    [snapshot, shown, limit, loadMore],
  );
}

/** identify returns the text of a query, or why it has none. An invalid query must fail its list, and not the render. */
function identify<Desc extends DescMessage>(schema: Desc, query: LiveListQuery<Desc>): { filter?: string; error?: string } {
  try {
    return queryText(schema, query);
  } catch (error) {
    return { error: String(error) };
  }
}

/**
 * useLiveQuery follows the response of a read-only method while the component is mounted. The request is compared by
 * value, so it can be an object literal. While it is undefined, the state stays "loading" and nothing is requested.
 * The result never has the response to another request. Components with equal requests share one subscription.
 */
export function useLiveQuery<I extends DescMessage, O extends DescMessage>(
  edge: EdgeClient,
  method: DescMethodUnary<I, O>,
  request: MessageInitShape<I> | undefined,
): QuerySnapshot<MessageShape<O>> {
  const id = request && `${method.parent.typeName}/${method.name} ${requestText(method.input, request)}`;
  return useSubscription<QuerySnapshot<MessageShape<O>>>(edge, id, loadingQuery, () => edge.liveQuery(method, request!));
}

/** requestText returns the same text for equal requests. An invalid request must fail its query, and not the render. */
function requestText<I extends DescMessage>(schema: I, request: MessageInitShape<I>): string {
  // The binary encoding would depend on the order of a map's keys, and the standard JSON needs a registry for an Any.
  const canonical = (_: string, value: unknown) => {
    if (typeof value === "bigint" || (typeof value === "number" && !Number.isFinite(value))) {
      return String(value);
    }
    if (typeof value === "object" && value !== null && !Array.isArray(value)) {
      return Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)));
    }
    return value;
  };
  try {
    return JSON.stringify(copy(schema, request), canonical);
  } catch (error) {
    return String(error);
  }
}

/**
 * useInstance follows an instance while the component is mounted, even if the instance is deleted, is created again or
 * changes its owner. While the key is undefined, the state stays "loading" and nothing is requested. Components with
 * the same key share one subscription.
 */
export function useInstance<Desc extends DescMessage>(
  edge: EdgeClient,
  schema: Desc,
  key: string | undefined,
): InstanceSnapshot<MessageShape<Desc>> {
  const id = key === undefined ? undefined : JSON.stringify([schema.typeName, key]);
  return useSubscription<InstanceSnapshot<MessageShape<Desc>>>(edge, id, loadingInstance, () => edge.liveInstance(schema, key!));
}

/** Shared is a subscription, with the number of components that use it. */
interface Shared {
  readonly live: Pick<Live<Status>, "snapshot" | "subscribe" | "close">;
  users: number;
}

/** Each client's subscriptions, by ID. Clients share nothing, because they may belong to different users. */
const subscriptions = new WeakMap<EdgeClient, Map<string, Shared>>();

/**
 * useSubscription returns the latest snapshot of the subscription with the ID, which must determine what `open` does.
 * It calls `open` when React subscribes, and never while rendering: React may discard a render without any cleanup.
 *
 * `initial` must be the very object with which the subscription starts. React would otherwise render again after
 * subscribing, and a query that changes with each render would loop without a pause.
 */
function useSubscription<Snapshot extends Status>(
  edge: EdgeClient,
  id: string | undefined,
  initial: Snapshot,
  open: () => Live<Snapshot>,
): Snapshot {
  const subscribe = (changed: () => void) => {
    if (id === undefined) {
      return () => {};
    }
    const byId = subscriptions.get(edge) ?? new Map<string, Shared>();
    subscriptions.set(edge, byId);
    const shared = byId.get(id) ?? { live: open(), users: 0 };
    byId.set(id, shared);
    shared.users++;
    const unsubscribe = shared.live.subscribe(changed);
    const endIfUnused = () => {
      if (shared.users === 0 && byId.get(id) === shared) {
        byId.delete(id);
        shared.live.close();
      }
    };
    return () => {
      unsubscribe();
      shared.users--;
      if (shared.live.snapshot().state === "failed") {
        endIfUnused(); // mounting again is the way to retry
      } else {
        queueMicrotask(endIfUnused); // a component that replaces this one subscribes next, and has rendered the snapshot
      }
    };
  };
  const current = () => (subscriptions.get(edge)?.get(id ?? "")?.live.snapshot() as Snapshot | undefined) ?? initial;
  const snapshot = useSyncExternalStore(useCallback(subscribe, [edge, id]), current, () => initial);
  useRestartWarning(edge, id, snapshot.state);
  return snapshot;
}

/** maxRestarts is more than a user causes by typing while a list loads. */
const maxRestarts = 20;

/** useRestartWarning warns if a component keeps replacing its subscription before it has shown a result. */
function useRestartWarning(edge: EdgeClient, id: string | undefined, state: Status["state"]): void {
  const restarts = useRef(0);
  useEffect(() => {
    restarts.current = id !== undefined && state === "loading" ? restarts.current + 1 : 0;
    if (restarts.current === maxRestarts) {
      console.warn(
        `rocketcycle: the arguments of useLiveList, useLiveQuery or useInstance have changed ${maxRestarts} times without a result, last to ${id}. ` +
          "If each render makes a new value, such as new Date() or a new client, it never loads; keep the value in useState.",
      );
    }
  }, [edge, id, state]);
}
