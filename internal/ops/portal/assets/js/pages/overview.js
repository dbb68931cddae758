// The first page: is anything wrong, how busy is the platform, and where?
import { h, put } from '../dom.js';
import { get } from '../api.js';
import { figure, functionName, num, plural, sum } from '../format.js';
import { callout, card, chip, instanceLink, meter, note, pageHead, table, td, when } from '../ui.js';
import { chart } from '../chart.js';
import { href } from '../list.js';
import { pageSignal, redraw, section } from '../poll.js';
import { portal } from '../session.js';
import { keptMs, points, quantile, serverSamples } from '../traffic.js';
import { stateOfWait } from './transactions.js';

const grpcCodes = ['ok', 'cancelled', 'unknown', 'invalid argument', 'deadline exceeded', 'not found', 'already exists',
  'permission denied', 'resource exhausted', 'failed precondition', 'aborted', 'out of range', 'unimplemented', 'internal',
  'unavailable', 'data loss', 'unauthenticated'];
const severityTones = { critical: 'bad', error: 'bad', warning: 'warn', info: 'info' };

// lags holds { at, lag_ms }, oldest first. The second maps storage targets to their lag, unless the measurement has failed.
let lags = [];
function addLag(storage) {
  const lagOf = (target) => Math.max(0, ...storage.filter((x) => x.target === target).map((x) => Number(x.lag_ms)));
  const measured = storage && Object.fromEntries(portal.storage_targets.map((target) => [target, lagOf(target)]));
  lags = [...lags.filter((p) => Date.now() - p.at < keptMs), { at: Date.now(), lag_ms: measured }];
}

// loadLags fills in the time during which another page or tab was shown, and so nothing asked for the status.
async function loadLags() {
  const earlier = (await serverSamples()).lags;
  lags = [...earlier, ...lags.filter((p) => p.at > (earlier.at(-1)?.at ?? 0))];
}

export function overview() {
  const charts = h('div', { class: 'cols two' });
  const [functions, instances, work] = [h('div'), h('div'), h('div')];
  const drawCharts = () => {
    redraw(functions, busiestFunctions());
    return put(charts, trafficCharts(), lagChart());
  };
  addEventListener('sample', drawCharts, { signal: pageSignal() });
  loadLags().then(drawCharts);
  addEventListener('visibilitychange', () => document.hidden || loadLags(), { signal: pageSignal() });
  const load = async (signal) => {
    let status;
    try {
      status = await get('/v1/platform/status', {}, { signal });
      return status;
    } finally {
      if (!signal.aborted) addLag(status?.storage);
      drawCharts();
    }
  };
  const health = section(load, (status) => {
    redraw(instances, hottest(status));
    redraw(work, openWork(status));
    return problems(status);
  });
  return [pageHead('Overview', 'The charts show up to the last ten minutes.'), health, drawCharts(),
    h('div', { class: 'cols three' }, functions, instances, work)];
}

// problems shows the server's verdict. The portal has none of its own.
function problems(status) {
  const causes = [];
  for (const p of status.problems) {
    if (p.caused_by) causes.at(-1).effects.push(p); // effects follow their cause
    else causes.push({ ...p, effects: [] });
  }
  const shown = causes.map((p) => callout(severityTones[p.severity], p.cause,
    h('p', null, p.remedy),
    h('p', { class: 'small' }, `${p.severity} · ${p.reason}`, Number(p.since_ms) ? [' · began ', when(p.since_ms)] : null),
    p.effects.length > 0 && [h('p', null, 'Likely effects:'),
      h('ul', { class: 'effects small' }, p.effects.map((e) => h('li', { title: e.remedy }, `${e.cause} · ${e.reason}`)))]));
  const size = [plural(status.members.filter((m) => m.alive).length, 'process', 'processes'), plural(status.brokers, 'broker'),
    plural(status.databases.length, 'database')];
  const rest = shown.splice(3); // the worst come first, and the charts should stay in view
  const expanded = document.querySelector('details.more')?.open;
  return [status.problems.every((p) => p.severity === 'info') ? callout('good', 'No problems', size.join(' · ')) : null, shown,
    rest.length ? h('details', { class: 'more', open: expanded }, h('summary', null, `${rest.length} more`), rest) : null];
}

function trafficCharts() {
  const perSecond = (n) => `${figure(n)}/s`;
  const edges = points.at(-1)?.edges;
  let source = 'waiting for the portal';
  if (edges) source = edges.length ? `at ${plural(edges.length, 'edge')}` : 'no edge is reporting; is gossip configured?';
  const commonErrors = grpcCodes.map((name, code) => ({ name, value: (p) => p.codes?.[code] })).slice(1)
    .map((line) => ({ ...line, total: sum(points.map((p) => line.value(p) ?? 0)) }))
    .filter((line) => line.total > 0).sort((a, b) => b.total - a.total).slice(0, 2);
  return [
    chart('Requests', points, perSecond, [{ name: source, tone: 'accent', value: (p) => p.codes && sum(p.codes) }]),
    chart('Errors', points, perSecond, [{ name: 'all', tone: 'bad', value: (p) => p.codes && sum(p.codes.slice(1)) },
      ...commonErrors.map((line, i) => ({ ...line, tone: ['warn', 'violet'][i] }))]),
    chart('Latency', points, (ms) => (ms < 1000 ? `${figure(ms)} ms` : `${figure(ms / 1000)} s`), [
      { name: 'median', tone: 'accent', value: (p) => quantile(p.durations, 0.5) },
      { name: '99th percentile', tone: 'violet', value: (p) => quantile(p.durations, 0.99) }]),
  ];
}

function lagChart() {
  return chart('Database lag', lags, (seconds) => `${figure(seconds)} s`, portal.storage_targets.map((name, i) => ({
    name, tone: ['good', 'violet', 'warn'][i % 3],
    value: (p) => (p.lag_ms?.[name] === undefined ? undefined : p.lag_ms[name] / 1000),
  })));
}

// busiestFunctions breaks the current rate of requests down. A method without a function, such as a read, counts too.
function busiestFunctions() {
  const list = [...points.at(-1)?.methods ?? []].filter(([, m]) => m.requests > 0).sort(([, a], [, b]) => b.requests - a.requests);
  const link = (name) => {
    const own = portal.functions.find((f) => `.${f}`.endsWith(`.${name}`));
    return h(own ? 'a' : 'span', { href: own && href('transactions', { function: own }), title: name }, functionName(name));
  };
  const rows = list.slice(0, 8).map(([name, m]) => h('tr', null, td(link(name), 'clip'), td(figure(m.requests), 'num'), td(figure(m.errors), 'num')));
  return card('Requests by function', { flush: true },
    rows.length ? table('Requests by function', ['Function', 'Requests/s', 'Errors/s'], rows) : note('No requests in the last 10 seconds.'));
}

function hottest(status) {
  const all = status.workers.flatMap((w) => w.loads).flatMap((load) => load.hottest).sort((a, b) => b.visits_per_second - a.visits_per_second);
  // The pages of an index mean nothing to an operator, so only its hottest one is shown, under the name of the index.
  const list = all.filter((i) => portal.concerns.includes(i.concern) || i === all.find((other) => other.concern === i.concern)).slice(0, 5);
  const rows = list.map((i) => h('tr', null,
    td(portal.concerns.includes(i.concern) ? instanceLink(i.concern, i.key, { short: true }) : [i.concern, ' ', chip('internal', 'An index, or the state of a job')]),
    td([figure(i.visits_per_second), meter(i.visits_per_second / list[0].visits_per_second)], 'num')));
  return card('Hottest instances', { flush: true },
    rows.length ? table('Hottest instances', ['Instance', 'Visits/s'], rows) : note('No instance stands out in the last 10 seconds.'));
}

function openWork(status) {
  const line = (text, to, value) => h('tr', null, td(h('a', { href: to }, text)), td(value, 'num'));
  const oldest = status.oldest_open;
  const busy = Math.max(0, ...status.workers.flatMap((w) => w.loads).map((load) => load.busy));
  return card('Work in progress', { flush: true }, table('Work in progress', ['What', 'Now'], [
    line('Busiest worker', '#/cluster', [`${Math.round(100 * busy)}%`, meter(busy)]),
    line('Records to process', '#/cluster/partitions', num(sum(status.concerns.flatMap((c) => c.partitions.map((p) => p.lag))))),
    Object.entries(status.waiting).map(([state, n]) => line(state === 'prepared' ? 'Locks held' : `Transactions that are ${state}`,
      `#/transactions?state=${stateOfWait(state)}`, num(n))),
    Number(status.scheduled_calls) ? line('Scheduled calls', '#/transactions?state=delayed', num(status.scheduled_calls)) : null,
    oldest ? line('Oldest lock or waiter', `#/transactions/${oldest.txn_id}`, when(oldest.submitted_ms)) : null]));
}
