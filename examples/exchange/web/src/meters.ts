import type { EdgeClient } from "@rocketcycle/client";
import { ReadService } from "@rocketcycle/client/gen/rkcy/edge/v1/read_pb.js";
import type { Market } from "./gen/exchange/v1/exchange_pb.js";
import { byId, units } from "./view.js";

/** Each meter covers this many samples, of which it takes one per second. */
const samples = 6;

/** showMeters measures the exchange's rate and latency, until the signal ends it. */
export async function showMeters(edge: EdgeClient, markets: () => Market[], signal: AbortSignal): Promise<void> {
  let recent: { at: number; orders: number; latency: number }[] = [];
  for (;;) {
    const [market] = markets();
    // A hidden tab does not update the markets, so all orders of that time would count toward the second of its return.
    const latency = market && !document.hidden ? await probe(edge, market.id).catch(() => undefined) : undefined;
    if (signal.aborted) {
      return;
    }
    // Each order increments the sequence number of its market. After a failure, the old figures would mislead.
    const orders = markets().reduce((sum, { sequence }) => sum + Number(sequence), 0);
    const at = performance.now();
    recent = latency === undefined ? [] : [...recent, { at, orders, latency }].slice(-samples);
    const [oldest, second] = recent;
    const median = recent.map((sample) => sample.latency).sort((a, b) => a - b)[recent.length >> 1];
    byId("rate").textContent = oldest && second ? `${units((1000 * (orders - oldest.orders)) / (at - oldest.at))} per second` : "–";
    byId("latency").textContent = median === undefined ? "–" : `${median.toFixed(1)} ms`;
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

/** probe returns the milliseconds that a read of a market takes, including the wait for its uncommitted orders. */
async function probe(edge: EdgeClient, market: string): Promise<number | undefined> {
  performance.clearResourceTimings();
  const request = { concern: "market", keys: [market] };
  const { results } = await edge.service(ReadService).read(request, { timeoutMs: 5000 });
  // The browser's own timing leaves out the time for which the response has waited while the page was drawing.
  await new Promise((resolve) => setTimeout(resolve));
  const [timing] = performance.getEntriesByName(`${edge.url}/${ReadService.typeName}/Read`).slice(-1) as PerformanceResourceTiming[];
  return results[0]?.instance && timing && timing.responseStart - timing.requestStart;
}
