import type { DescMessage, MessageShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { type Row, toRow } from "./concern.js";
import type { EdgeError } from "./errors.js";
import { type ListEvent, PushService } from "./gen/rkcy/edge/v1/push_pb.js";
import { Live, type LiveState, type Source, type Subscriptions } from "./live.js";
import { type Query, queryText } from "./query.js";
import type { FollowOptions, Streams } from "./streams.js";

/** maxResumeBytes limits the keys and positions in a request. The edge sends the rows beyond them again. */
const maxResumeBytes = 256 << 10;

/** LiveListQuery selects the rows of a live list. The fields are those of rkcy.edge.v1.SubscribeListRequest. */
export interface LiveListQuery<Desc extends DescMessage> extends Query<Desc> {
  /** The list has only this many of the first instances, at most 10,000. Without a limit, it fails above 1,000. */
  limit?: number;
}

/** ListSnapshot is the state of a live list at one time. It never changes. */
export interface ListSnapshot<T> {
  readonly state: LiveState;
  /** The rows, in the list's order. A row that has not changed is the same object as in the previous snapshot. */
  readonly rows: readonly Row<T>[];
  /** The list has reached its limit, so `loadMore` may find further rows. */
  readonly hasMore: boolean;
  /** Why the list has failed, or why its latest attempt to connect has. */
  readonly error?: EdgeError;
}

export const loadingList: ListSnapshot<never> = { state: "loading", rows: [], hasMore: false };

/** LiveList is a collection that follows the instances that a query selects. Create one with `EdgeClient.liveList`. */
export class LiveList<Desc extends DescMessage> extends Live<ListSnapshot<MessageShape<Desc>>> {
  readonly #source: ListSource<Desc>;

  constructor(subscriptions: Subscriptions, schema: Desc, query: LiveListQuery<Desc>, signal: AbortSignal | undefined) {
    const source = new ListSource(schema, query);
    super(subscriptions, loadingList, signal, source);
    this.#source = source;
  }

  /**
   * Raises the limit by a page, which by default is as large as the first, and waits until the list has grown. All pages
   * stay live, and change together. Calls during that wait ask for the same page. Unless `hasMore` is true, it does nothing.
   * If the edge refuses a list of that size, it throws, and the list continues with the limit that it had.
   */
  async loadMore(count?: number): Promise<void> {
    if (!this.snapshot().hasMore) {
      return;
    }
    this.#source.grow(count);
    await this.refresh();
    if (this.#source.refusal) {
      throw this.#source.refusal;
    }
  }

  /** Waits until the list is live and its rows satisfy the condition, if any. Throws if the list ends first. */
  async until(condition: (rows: readonly Row<MessageShape<Desc>>[]) => boolean = () => true): Promise<readonly Row<MessageShape<Desc>>[]> {
    return (await this.untilSnapshot(({ rows }) => condition(rows))).rows;
  }
}

/** ListSource maintains the rows of a list from its events. */
class ListSource<Desc extends DescMessage> implements Source<ListSnapshot<MessageShape<Desc>>, ListEvent> {
  /** Why the edge has refused the last call of `grow`, if it has. */
  refusal: EdgeError | undefined;
  readonly #schema: Desc;
  readonly #query: LiveListQuery<Desc>;
  #text: ReturnType<typeof queryText> | undefined;
  /** The limits of the first request, the next request, the current request, and the latest snapshot. */
  readonly #limit: { first: number; wanted: number; requested: number; shown: number };
  #entries: { position: string; row: Row<MessageShape<Desc>> }[] = [];
  /** An update is applied only once all its events have arrived, so that listeners never see part of a transaction. */
  #update: ListEvent[] = [];
  #latest: ListSnapshot<MessageShape<Desc>> | undefined;

  constructor(schema: Desc, query: LiveListQuery<Desc>) {
    const first = query.limit ?? 0;
    this.#schema = schema;
    this.#query = query;
    this.#limit = { first, wanted: first, requested: first, shown: first };
  }

  get grows(): boolean {
    return this.#limit.wanted > this.#limit.shown;
  }

  grow(count = this.#limit.first): void {
    this.#limit.wanted = Math.max(this.#limit.wanted, this.#limit.shown + count);
    this.refusal = undefined;
  }

  shrink(error: EdgeError): boolean {
    const limit = this.#limit;
    if (limit.requested === limit.shown || (error.code !== Code.ResourceExhausted && error.code !== Code.InvalidArgument)) {
      return false;
    }
    limit.wanted = limit.requested = limit.shown;
    this.refusal = error;
    return true;
  }

  follow(streams: Streams, begin: () => boolean, options: FollowOptions): AsyncIterable<ListEvent> {
    this.#text ??= queryText(this.#schema, this.#query); // here, so that an invalid query fails the list
    const attempt = (heartbeatMs: number) => {
      const linearizable = begin();
      this.#limit.requested = this.#limit.wanted;
      return { ...this.#text, limit: this.#limit.requested, after: this.#resume(), linearizable, heartbeatMs };
    };
    return streams.follow(PushService.method.subscribeList, attempt, options);
  }

  /** Prepares for a new stream, and returns the positions of the rows that the edge need not send again. */
  #resume(): Record<string, string> {
    this.#update = [];
    let bytes = 0;
    this.#entries = this.#entries.filter(({ row, position }) => {
      bytes += row.key.length + position.length;
      return bytes <= maxResumeBytes && row.key !== "__proto__"; // a protobuf-es map is a plain object, which cannot hold it
    });
    return Object.fromEntries(this.#entries.map(({ row, position }) => [row.key, position]));
  }

  isHeartbeat(event: ListEvent): boolean {
    return event.heartbeat;
  }

  apply(event: ListEvent): ListSnapshot<MessageShape<Desc>> | undefined {
    this.#update.push(event);
    if (event.more) {
      return undefined;
    }
    const update = this.#update.splice(0);
    const changed = update.flatMap(({ rows }) => rows);
    const gone = new Set([...update.flatMap(({ removed }) => removed), ...changed.map(({ key }) => key)]);
    this.#entries = this.#entries.filter(({ row }) => !gone.has(row.key));
    for (const row of changed) {
      this.#entries.splice(row.index, 0, { position: row.position, row: toRow(this.#schema, row) });
    }
    this.#limit.shown = this.#limit.requested;
    const rows = this.#entries.map(({ row }) => row);
    const hasMore = this.#limit.shown > 0 && rows.length >= this.#limit.shown;
    const last = this.#latest;
    if (!last || last.hasMore !== hasMore || last.rows.length !== rows.length || last.rows.some((row, i) => row !== rows[i])) {
      this.#latest = { state: "live", rows, hasMore };
    }
    return this.#latest;
  }
}
