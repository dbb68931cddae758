import type { DescMessage, MessageShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { type DependencyList, useMemo, useSyncExternalStore } from "react";
import type { EdgeClient } from "./client.js";
import { filterText, type Row } from "./concern.js";
import type { EdgeError } from "./errors.js";
import { ending, type ListSnapshot, type LiveQuery, type LiveState, revokes } from "./live-list.js";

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
 * object literal. While it is undefined, the list stays "loading" and nothing is requested.
 */
export function useLiveList<Desc extends DescMessage>(
  edge: EdgeClient,
  schema: Desc,
  query: LiveQuery | undefined,
): ListSnapshot<MessageShape<Desc>> {
  const filter = query && filterText(query.filter ?? "");
  return useSubscription<ListSnapshot<MessageShape<Desc>>>(loadingList, [edge, schema, filter, query?.orderBy, query?.limit], (publish, signal) => {
    if (filter !== undefined) {
      edge.liveList(schema, { ...query, filter }, { signal }).subscribe(publish);
    }
  });
}

/**
 * useInstance follows an instance while the component is mounted, even if the instance is deleted, is created again or
 * changes its owner. While the key is undefined, the state stays "loading" and nothing is requested.
 */
export function useInstance<Desc extends DescMessage>(
  edge: EdgeClient,
  schema: Desc,
  key: string | undefined,
): InstanceSnapshot<MessageShape<Desc>> {
  return useSubscription<InstanceSnapshot<MessageShape<Desc>>>(loadingInstance, [edge, schema, key], (publish, signal) => {
    if (key !== undefined) {
      void followInstance(edge, schema, key, publish, signal);
    }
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
  for (;;) {
    let received = false;
    try {
      for await (row of edge.subscribe(schema, key, { signal, onRetry, onOpen })) {
        loaded = received = true;
        publish({ state: "live", row });
      }
      return publish({ state: "closed", row });
    } catch (thrown) {
      const error = thrown as EdgeError;
      // An end user's subscription ends after it has reported a deletion or a new owner.
      if (!received || (error.code !== Code.NotFound && error.reason !== "OWNER_CHANGED")) {
        return publish({ ...ending(error), row: revokes(error) ? undefined : row });
      }
    }
  }
}

/**
 * useSubscription returns the latest snapshot that `follow` has published for the current dependencies. It calls
 * `follow` when React subscribes, and never while rendering: React may discard a render without any cleanup, and may
 * subscribe again after it has unsubscribed.
 */
function useSubscription<Snapshot>(
  initial: Snapshot,
  dependencies: DependencyList,
  follow: (publish: (snapshot: Snapshot) => void, signal: AbortSignal) => void,
): Snapshot {
  const store = useMemo(() => {
    let current = initial;
    const subscribe = (changed: () => void) => {
      const controller = new AbortController();
      const publish = (next: Snapshot) => {
        if (!controller.signal.aborted) {
          current = next;
          changed();
        }
      };
      follow(publish, controller.signal);
      return () => {
        controller.abort();
        current = initial;
      };
    };
    return { subscribe, snapshot: () => current };
  }, dependencies);
  return useSyncExternalStore(store.subscribe, store.snapshot, () => initial);
}
