import type { CallOptions, Client } from "@connectrpc/connect";
import type { ClockService } from "./gen/rkcy/edge/v1/clock_pb.js";

/** maxAgeMs is how long a measurement of the skew is used. */
const maxAgeMs = 3_600_000;

/** maxTransitMs is the longest time that a response is assumed to travel. A longer call has waited for the network. */
const maxTransitMs = 500;

/** Clock tells the time by the edges' clock, because the device's may be off by any amount. */
export class Clock {
  readonly #service: Client<typeof ClockService>;
  /** How far the edges' clock was ahead of the device's, and when, by the wall clock and by the monotonic one. */
  #skew: { aheadMs: number; wall: number; monotonic: number } | undefined;

  constructor(service: Client<typeof ClockService>) {
    this.#service = service;
  }

  /** The Unix time in milliseconds, or undefined if an edge has to be asked. */
  get known(): number | undefined {
    if (!this.#skew) {
      return undefined;
    }
    const [wall, age] = [Date.now(), performance.now() - this.#skew.monotonic];
    return age < maxAgeMs && Math.abs(wall - this.#skew.wall - age) < 1_000 ? wall + this.#skew.aheadMs : undefined;
  }

  /** Returns the Unix time in milliseconds. Asks an edge the first time, and after the device's clock has been set. */
  async now(options?: CallOptions): Promise<number> {
    const known = this.known;
    if (known !== undefined) {
      return known;
    }
    const started = performance.now();
    const told = Number((await this.#service.getTime({}, options)).unixMs);
    const [wall, monotonic] = [Date.now(), performance.now()];
    // The edge read its clock at some time during the call. Assume the smallest skew that explains the reading, so that
    // a slow call does not distort a correct clock.
    const aheadMs = Math.min(Math.max(0, told - wall), told - wall + Math.min(monotonic - started, maxTransitMs));
    this.#skew = { aheadMs, wall, monotonic };
    return wall + aheadMs;
  }
}
