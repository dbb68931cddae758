import type { DescMessage, MessageShape } from "@bufbuild/protobuf";
import { useCallback, useEffect, useMemo, useRef, useSyncExternalStore } from "react";
import type { EdgeClient } from "./client.js";
import type { Row } from "./concern.js";
import type { EdgeError } from "./errors.js";
import { ending, type ListSnapshot, type LiveQuery, type LiveState, revokes } from "./live-list.js";
import { queryText } from "./query.js";

/** InstanceSnapshot is the state of a subscription to an instance at one time. It never changes. */
export interface InstanceSnapshot<T> {
  readonly state: LiveState;
  /** The instance, or undefined if it has not been loaded, does not exist, or is not visible to the user. */
  readonly row: Row<T> | undefined;
  /** Why the subscription has failed, or why its latest attempt to connect has. */
  readonly error?: EdgeError;
}

const loadingList: ListSnapshot<never> = { state: "loading", rows: [] };
const loadingInstance: InstanceSnapshot<never> = { state: "loading", row: undefined };

/**
 * useLiveList follows a live list while the component is mounted. The query is compared by value, so it can be an
 * object literal, but it must not have a value that changes with each render, such as `new Date()`. While it is
 * undefined, the list stays "loading" and nothing is requested.
 *
 * After a change of the limit or the order, the list is "loading", but keeps its rows until the new ones arrive. It
 * never has the rows of another filter. Components with equal queries share one subscription.
 */
export function useLiveList<Desc extends DescMessage>(
  edge: EdgeClient,
  schema: Desc,
  query: LiveQuery<Desc> | undefined,
): ListSnapshot<MessageShape<Desc>> {
  const text = query && identify(schema, query);
  const limit = query?.limit || undefined;
  const id = text && JSON.stringify([schema.typeName, text, limit]);
  const snapshot = useSubscription<ListSnapshot<MessageShape<Desc>>>(edge, id, loadingList, (publish, signal) => {
    edge.liveList(schema, query, { signal }).subscribe((next) => {
      // The first snapshot is no news. Rendering it would make a query that changes with each render loop without a pause.
      if (next.state !== "loading" || next.error) {
        publish(next);
      }
    });
  });

  // The rows that the component has last shown for this filter.
  const shown = useMemo(() => ({ rows: snapshot.rows }), [edge, schema, text?.filter]);
  useEffect(() => {
    if (snapshot.state !== "loading") {
      shown.rows = snapshot.rows;
    }
  }, [snapshot, shown]);
  return useMemo(() => (snapshot.state === "loading" ? { ...snapshot, rows: shown.rows.slice(0, limit) } : snapshot), [snapshot, shown, limit]);
}

/** identify returns the text of a query, or why it has none. An invalid query must fail its list, and not the render. */
function identify<Desc extends DescMessage>(schema: Desc, query: LiveQuery<Desc>): { filter?: string; error?: string } {
  try {
    return queryText(schema, query);
  } catch (error) {
    return { error: String(error) };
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
  return useSubscription<InstanceSnapshot<MessageShape<Desc>>>(edge, id, loadingInstance, (publish, signal) => {
    void followInstance(edge, schema, key!, publish, signal);
  });
}

async function followInstance<Desc extends DescMessage>(
  edge: EdgeClient,
  schema: Desc,
  key: string,
  publish: (snapshot: InstanceSnapshot<MessageShape<Desc>>) => void,
  signal: AbortSignal,
): Promise<void> {
  let loaded = false;
  let row: Row<MessageShape<Desc>> | undefined;
  const onRetry = (error: EdgeError) => publish({ state: loaded ? "reconnecting" : "loading", row, error });
  const onOpen = () => loaded && publish({ state: "live", row });
  try {
    for await (row of edge.subscribe(schema, key, { signal, onRetry, onOpen })) {
      loaded = true;
      publish({ state: "live", row });
    }
    publish({ state: "closed", row });
  } catch (thrown) {
    const error = thrown as EdgeError;
    publish({ ...ending(error), row: revokes(error) ? undefined : row });
  }
}

/** Shared is a subscription, with a listener for each component that uses it. */
interface Shared {
  snapshot: { readonly state: LiveState };
  readonly listeners: Set<() => void>;
  readonly controller: AbortController;
}

/** Each client's subscriptions, by ID. Clients share nothing, because they may belong to different users. */
const subscriptions = new WeakMap<EdgeClient, Map<string, Shared>>();

/**
 * useSubscription returns the latest snapshot of the subscription with the ID, which must determine what `follow` does.
 * It calls `follow` when React subscribes, and never while rendering: React may discard a render without any cleanup.
 */
function useSubscription<Snapshot extends Shared["snapshot"]>(
  edge: EdgeClient,
  id: string | undefined,
  initial: Snapshot,
  follow: (publish: (snapshot: Snapshot) => void, signal: AbortSignal) => void,
): Snapshot {
  const subscribe = (changed: () => void) => {
    if (id === undefined) {
      return () => {};
    }
    const byId = subscriptions.get(edge) ?? new Map<string, Shared>();
    subscriptions.set(edge, byId);
    const shared = byId.get(id) ?? { snapshot: initial, listeners: new Set(), controller: new AbortController() };
    shared.listeners.add(changed);
    if (!byId.has(id)) {
      byId.set(id, shared);
      const publish = (next: Snapshot) => {
        shared.snapshot = next;
        shared.listeners.forEach((listener) => listener());
      };
      follow(publish, shared.controller.signal);
    }
    const endIfUnused = () => {
      if (shared.listeners.size === 0 && byId.get(id) === shared) {
        byId.delete(id);
        shared.controller.abort();
      }
    };
    return () => {
      shared.listeners.delete(changed);
      if (shared.snapshot.state === "failed") {
        endIfUnused(); // mounting again is the way to retry
      } else {
        queueMicrotask(endIfUnused); // a component that replaces this one subscribes next, and has rendered the snapshot
      }
    };
  };
  const current = () => (subscriptions.get(edge)?.get(id ?? "")?.snapshot as Snapshot | undefined) ?? initial;
  const snapshot = useSyncExternalStore(useCallback(subscribe, [edge, id]), current, () => initial);
  useRestartWarning(edge, id, snapshot.state);
  return snapshot;
}

/** maxRestarts is more than a user causes by typing while a list loads. */
const maxRestarts = 20;

/** useRestartWarning warns if a component keeps replacing its subscription before it has shown a result. */
function useRestartWarning(edge: EdgeClient, id: string | undefined, state: LiveState): void {
  const restarts = useRef(0);
  useEffect(() => {
    restarts.current = id !== undefined && state === "loading" ? restarts.current + 1 : 0;
    if (restarts.current === maxRestarts) {
      console.warn(
        `rocketcycle: the arguments of useLiveList or useInstance have changed ${maxRestarts} times without a result, last to ${id}. ` +
          "If each render makes a new value, such as new Date() or a new client, it never loads; keep the value in useState.",
      );
    }
  }, [edge, id, state]);
}
