import { type DescMessage, equals, type MessageShape } from "@bufbuild/protobuf";
import { AnySchema } from "@bufbuild/protobuf/wkt";
import { concernName, type Row, toRow } from "./concern.js";
import type { EdgeError } from "./errors.js";
import { type InstanceEvent, InstanceEvent_Kind, PushService } from "./gen/rkcy/edge/v1/push_pb.js";
import { Live, type LiveState, type Subscriptions } from "./live.js";

/** InstanceSnapshot is the state of a subscription to an instance at one time. It never changes. */
export interface InstanceSnapshot<T> {
  readonly state: LiveState;
  /** The instance, or undefined if it has not been loaded, does not exist, or is not visible to the user. */
  readonly row: Row<T> | undefined;
  /** Why the subscription has failed, or why its latest attempt to connect has. */
  readonly error?: EdgeError;
}

export const loadingInstance: InstanceSnapshot<never> = { state: "loading", row: undefined };

/** LiveInstance follows one instance. Create one with `EdgeClient.liveInstance`. */
export class LiveInstance<Desc extends DescMessage> extends Live<InstanceSnapshot<MessageShape<Desc>>> {
  constructor(subscriptions: Subscriptions, schema: Desc, key: string, signal: AbortSignal | undefined) {
    let latest: { event: InstanceEvent; snapshot: InstanceSnapshot<MessageShape<Desc>> } | undefined;
    super(subscriptions, loadingInstance, signal, {
      follow(streams, begin, options) {
        const concern = concernName(schema);
        const attempt = (heartbeatMs: number) => {
          begin();
          return { concern, key, heartbeatMs };
        };
        return streams.follow(PushService.method.subscribe, attempt, options);
      },
      isHeartbeat: (event: InstanceEvent) => event.kind === InstanceEvent_Kind.HEARTBEAT,
      apply(event: InstanceEvent) {
        if (!latest || !sameState(latest.event, event)) {
          latest = { event, snapshot: { state: "live", row: event.instance && toRow(schema, { ...event, key }) } };
        }
        return latest.snapshot;
      },
    });
  }
}

/** sameState also compares the values, because a version can repeat after a recovery has lost changes. */
export function sameState(a: InstanceEvent, b: InstanceEvent): boolean {
  return a.version === b.version && (a.instance && b.instance ? equals(AnySchema, a.instance, b.instance) : a.instance === b.instance);
}
