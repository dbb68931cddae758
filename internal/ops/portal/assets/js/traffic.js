// Rates and latencies, computed from the counters of the edges. The server provides the samples from
// before the page was opened, and the page takes the later ones more often.
import { get } from './api.js';
import { sum } from './format.js';
import { patienceMs } from './poll.js';

export const keptMs = 600_000;
const intervalMs = 2000;
// A point averages over windowMs, which must exceed the interval at which edges gossip their counters.
const windowMs = 10_000;

// points holds { at, edges, codes, durations, methods }, oldest first. The last three are the counters of EdgeTraffic, per second.
// If the request has failed, a point has only its time.
export const points = [];
let timer;

// serverSamples returns the server's samples { traffic, lags }, each with its time in "at". After a failure there are none.
export async function serverSamples() {
  const res = await get('/v1/portal/samples', {}, { signal: AbortSignal.timeout(patienceMs) }).catch(() => ({}));
  const timed = (list = []) => list.map((p) => ({ ...p, at: Date.now() - p.age_ms }));
  return { traffic: timed(res.traffic), lags: timed(res.lags) };
}

function add(at, edges) {
  const first = Math.max(0, points.findLastIndex((p) => at - p.at >= windowMs));
  points.push({ at, edges, ...rates(points.slice(first).flatMap((p) => p.edges ?? []), edges ?? []) });
  while (at - points[0].at > keptMs) points.shift();
}

// startSampling fills points, and keeps them up to date until the user is signed out.
export async function startSampling() {
  clearTimeout(timer);
  const { traffic } = await serverSamples();
  points.length = 0;
  for (const p of traffic) add(p.at, p.edges);
  await sample();
}

async function sample() {
  let edges;
  try {
    ({ edges } = await get('/v1/cluster/callers', {}, { signal: AbortSignal.timeout(patienceMs) }));
  } catch (err) {
    if (err.status === 401) return; // any other failure leaves a gap in the charts
  }
  add(Date.now(), edges);
  dispatchEvent(new Event('sample'));
  clearTimeout(timer);
  timer = setTimeout(sample, intervalMs);
}

// rates compares each edge with its first entry in earlier, by the edge's own clock. A restarted edge has a new ID, so
// counters never decrease. The result is empty if no edge has reported twice.
export function rates(earlier, edges) {
  const out = {};
  for (const now of edges) {
    const before = earlier.find((e) => e.edge === now.edge) ?? now;
    const seconds = (now.time_ms - before.time_ms) / 1000;
    if (seconds <= 0) continue;
    for (const name of ['codes', 'durations']) {
      out[name] = now[name].map((n, i) => (out[name]?.[i] ?? 0) + (n - before[name][i]) / seconds);
    }
    addMethods(out.methods ??= new Map(), earlier.filter((e) => e.edge === now.edge), now);
  }
  return out;
}

// addMethods adds the rates of an edge to a map from names to { requests, errors }. An edge lists a method only while
// it is in use, so each method has its own first entry.
function addMethods(all, earlier, now) {
  for (const method of now.methods ?? []) {
    const counters = (edge) => edge.methods?.find((m) => m.name === method.name);
    const before = earlier.find(counters) ?? now;
    const seconds = (now.time_ms - before.time_ms) / 1000;
    if (seconds <= 0) continue;
    const rate = (counter) => (all.get(method.name)?.[counter] ?? 0) + (method[counter] - counters(before)[counter]) / seconds;
    all.set(method.name, { requests: rate('requests'), errors: rate('errors') });
  }
}

// quantile estimates a quantile of a histogram of durations, in ms. It is undefined if the histogram is empty.
export function quantile(durations = [], q) {
  let rank = q * sum(durations);
  for (const [i, n] of durations.entries()) {
    if (n > 0 && rank <= n) return 0.25 * 2 ** ((i - 1 + rank / n) / 2);
    rank -= n;
  }
  return undefined;
}
