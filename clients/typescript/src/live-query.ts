import { create, type DescMessage, type DescMethodUnary, equals, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { anyUnpack } from "@bufbuild/protobuf/wkt";
import { Code } from "@connectrpc/connect";
import { EdgeError, fromStatus, localError } from "./errors.js";
import { type Difference, PushService, type QueryEvent, QueryEventSchema } from "./gen/rkcy/edge/v1/push_pb.js";
import { Live, type LiveState, type Subscriptions } from "./live.js";
import { snapshot } from "./request.js";

/**
 * QuerySnapshot is the state of a live query at one time. It never changes. `value` is the method's response.
 *
 * The state is "rejected" while the function returns an error, such as NotFound. Unlike "failed", that is not final: the
 * query becomes "live" when a change lets the function succeed. In the other states, `error` is why the subscription has
 * failed, or why its latest attempt to connect has.
 */
export type QuerySnapshot<T> =
  | { readonly state: "live"; readonly value: T; readonly error?: undefined }
  | { readonly state: "rejected"; readonly value: undefined; readonly error: EdgeError }
  | { readonly state: Exclude<LiveState, "live">; readonly value: T | undefined; readonly error?: EdgeError };

export const loadingQuery: QuerySnapshot<never> = { state: "loading", value: undefined };

/** LiveQuery follows the response of a read-only method. Create one with `EdgeClient.liveQuery`. */
export class LiveQuery<O extends DescMessage> extends Live<QuerySnapshot<MessageShape<O>>> {
  constructor(
    subscriptions: Subscriptions,
    method: DescMethodUnary<DescMessage, O>,
    input: MessageInitShape<DescMessage>,
    signal: AbortSignal | undefined,
  ) {
    let request: Uint8Array | undefined;
    let latest: { event: QueryEvent; snapshot: QuerySnapshot<MessageShape<O>> } | undefined;
    super(subscriptions, loadingQuery, signal, {
      follow(streams, begin, options) {
        request ??= toBinary(method.input, snapshot(method.input, input)); // here, so that an invalid one fails the query
        const query = { service: method.parent.typeName, method: method.name, request, differences: true };
        const attempt = (heartbeatMs: number) => {
          begin();
          return { ...query, heartbeatMs };
        };
        return streams.follow(PushService.method.subscribeQuery, attempt, options);
      },
      isHeartbeat: (event: QueryEvent) => event.heartbeat,
      apply(received: QueryEvent) {
        const event = received.difference ? applyDifference(latest?.event, received.difference) : received;
        // A reopened stream can start with the event that the last one ended with. The value then stays the same object.
        if (!latest || !equals(QueryEventSchema, latest.event, event)) {
          latest = { event, snapshot: toSnapshot(method.output, event) };
        }
        return latest.snapshot;
      },
    });
  }

  /** Waits until the query is live and its value satisfies the condition, if any. Throws if the query ends first. */
  async until(condition: (value: MessageShape<O>) => boolean = () => true): Promise<MessageShape<O>> {
    return (await this.untilSnapshot(({ value }) => condition(value!))).value!;
  }
}

/** Returns the event that a difference from the last one stands for. */
function applyDifference(last: QueryEvent | undefined, { pieces }: Difference): QueryEvent {
  const before = last?.response;
  if (!before || pieces.some(({ offset, length }) => offset + length > before.value.length)) {
    throw localError(Code.Internal, "the edge has sent a difference that does not fit the last response");
  }
  const value = new Uint8Array(pieces.reduce((size, { data, length }) => size + data.length + length, 0));
  let at = 0;
  for (const { data, offset, length } of pieces) {
    value.set(data, at);
    value.set(before.value.subarray(offset, offset + length), at + data.length);
    at += data.length + length;
  }
  return create(QueryEventSchema, { response: { typeUrl: before.typeUrl, value } });
}

function toSnapshot<O extends DescMessage>(schema: O, { response, error }: QueryEvent): QuerySnapshot<MessageShape<O>> {
  if (error) {
    return { state: "rejected", value: undefined, error: new EdgeError(fromStatus(error)) };
  }
  const value = response && anyUnpack(response, schema);
  if (!value) {
    throw localError(Code.Internal, `the response has the type "${response?.typeUrl ?? ""}" instead of ${schema.typeName}`);
  }
  return { state: "live", value };
}
