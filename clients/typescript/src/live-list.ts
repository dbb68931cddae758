import type { DescMessage, MessageShape } from "@bufbuild/protobuf";
import { type Row, toRow } from "./concern.js";
import type { EdgeError } from "./errors.js";
import { type ListEvent, PushService } from "./gen/rkcy/edge/v1/push_pb.js";
import { type Follow, Live, type LiveState } from "./live.js";
import { type Query, queryText } from "./query.js";
import type { Streams } from "./streams.js";

/** LiveListQuery selects the rows of a live list. The fields are those of rkcy.edge.v1.SubscribeListRequest. */
export interface LiveListQuery<Desc extends DescMessage> extends Query<Desc> {
  /** The list has only this many of the first instances, at most 1000. Without a limit, it fails if it has more. */
  limit?: number;
}

/** ListSnapshot is the state of a live list at one time. It never changes. */
export interface ListSnapshot<T> {
  readonly state: LiveState;
  /** The rows, in the list's order. A row that has not changed is the same object as in the previous snapshot. */
  readonly rows: readonly Row<T>[];
  /** Why the list has failed, or why its latest attempt to connect has. */
  readonly error?: EdgeError;
}

export const loadingList: ListSnapshot<never> = { state: "loading", rows: [] };

/** LiveList is a collection that follows the instances that a query selects. Create one with `EdgeClient.liveList`. */
export class LiveList<Desc extends DescMessage> extends Live<ListSnapshot<MessageShape<Desc>>> {
  constructor(streams: Streams, schema: Desc, query: LiveListQuery<Desc>, signal: AbortSignal | undefined) {
    super(loadingList, signal, followList(streams, schema, query));
  }

  /** Waits until the list is live and its rows satisfy the condition, if any. Throws if the list ends first. */
  async until(condition: (rows: readonly Row<MessageShape<Desc>>[]) => boolean = () => true): Promise<readonly Row<MessageShape<Desc>>[]> {
    return (await this.untilSnapshot(({ rows }) => condition(rows))).rows;
  }
}

function followList<Desc extends DescMessage>(streams: Streams, schema: Desc, query: LiveListQuery<Desc>): Follow<ListSnapshot<MessageShape<Desc>>> {
  return async (publish, options) => {
    const selection = { ...queryText(schema, query), limit: query.limit };
    let entries: { position: string; row: Row<MessageShape<Desc>> }[] = [];
    // An update is applied only once all its events have arrived, so that listeners never see part of a transaction.
    let update: ListEvent[] = [];
    const request = (heartbeatMs: number) => {
      update = [];
      // A protobuf-es map is a plain object, which cannot hold this key. Without its position, the edge sends the row again.
      entries = entries.filter(({ row }) => row.key !== "__proto__");
      return { ...selection, heartbeatMs, after: Object.fromEntries(entries.map(({ row, position }) => [row.key, position])) };
    };
    let latest: ListSnapshot<MessageShape<Desc>> | undefined;
    for await (const event of streams.follow(PushService.method.subscribeList, request, options)) {
      if (event.heartbeat) {
        continue;
      }
      update.push(event);
      if (event.more) {
        continue;
      }
      const changed = update.flatMap(({ rows }) => rows);
      const gone = new Set([...update.flatMap(({ removed }) => removed), ...changed.map(({ key }) => key)]);
      update = [];
      entries = entries.filter(({ row }) => !gone.has(row.key));
      for (const row of changed) {
        entries.splice(row.index, 0, { position: row.position, row: toRow(schema, row) });
      }
      const rows = entries.map(({ row }) => row);
      if (!latest || latest.rows.length !== rows.length || latest.rows.some((row, i) => row !== rows[i])) {
        latest = { state: "live", rows };
      }
      publish(latest);
    }
  };
}
