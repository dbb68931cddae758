// What runs where, what is behind, and who is calling.
import { h, icon } from '../dom.js';
import { get, post } from '../api.js';
import { figure, num, plural, sum } from '../format.js';
import { badge, callout, card, chip, empty, meter, pageHead, table, tabs, td, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act } from '../session.js';
import { section } from '../poll.js';

const views = { processes, partitions, storage };

export function cluster(r) {
  const [tab = 'processes'] = r.parts;
  return [pageHead('Cluster', 'What runs where, what is behind, and who is calling.'),
    tabs('Cluster', [['processes', 'Processes'], ['partitions', 'Partitions'], ['storage', 'Storage'], ['callers', 'Callers']], tab, (t) => `#/cluster/${t}`),
    views[tab] ? section((signal) => get('/v1/platform/status', {}, { signal }), (s) => [pauses(s.pauses), views[tab](s)])
      : section((signal) => get('/v1/cluster/callers', {}, { signal }), callers)];
}

const pauseEffects = {
  target: 'It receives no changes until it is resumed. They stay in the change feed.',
  schedule: 'Runs are skipped until it is resumed.',
  source: 'Its records stay in their topic until it is resumed.',
  concern: 'Its visits wait in the log, and its locks stay in place. Edges accept requests until half of their in-flight limit is used.',
};
const kindOf = (scope) => Object.keys(pauseEffects).find((kind) => scope[kind]);

function scopeText(scope) {
  const kind = kindOf(scope);
  if (kind !== 'concern') return `${kind} ${scope[kind]}`;
  return scope.partition == null ? scope.concern : `${scope.concern}[${scope.partition}]`;
}

export function pauser(scope, paused) {
  const what = scopeText(scope);
  const action = paused ? 'Resume' : 'Pause';
  return act(`${action}…`, 'operator', () => confirm({
    title: `${action} ${what}?`, action, tone: paused ? 'primary' : 'danger',
    text: paused ? 'Processing continues where it stopped.' : pauseEffects[kindOf(scope)],
    run: async (reason) => {
      const { warning } = await post(`/v1/platform:${action.toLowerCase()}`, { scope, reason });
      return `${what} is ${paused ? 'resumed' : 'paused'}${warning ? `, but ${warning}` : ''}`;
    },
  }), { small: true, icon: icon(paused ? 'play' : 'pause', 14) });
}

function pauses(list) {
  const item = (p) => h('li', null, h('b', null, scopeText(p.scope)), ` by ${p.author}, `, when(p.since_ms), `: ${p.reason}`);
  return list.length ? callout('warn', 'Paused', h('ul', null, list.map(item))) : null;
}

const percent = (share) => `${Math.round(100 * share)}%`;
const lag = (list) => `${list.every((x) => x.exact) ? '' : 'about '}${num(sum(list.map((x) => x.lag)))}`;
const aside = (text) => h('span', { class: 'muted small' }, text);

function processes(s) {
  const figures = (load) => [[percent(load.busy), meter(load.busy)], figure(load.transactions_per_second),
    figure(load.lock_waits_per_second), percent(load.crossing)];
  const worker = (w, load) => h('tr', null,
    td([load?.worker ?? w.client, ' ', w.standby ? chip('standby') : null], 'mono'),
    (load ? figures(load) : Array(4).fill('—')).map((value) => td(value, 'num')));
  const member = (m) => h('tr', { title: m.id },
    td(m.client, 'mono'), td(badge(m.alive ? 'alive' : 'gone')), td(m.roles.map((role) => chip(role))), td(m.host, 'mono'),
    td(`${m.version} of ${s.version}`, 'num'), td(when(m.started_ms), 'num'));
  return [
    card('Processes', { flush: true }, table('Processes', ['Process', 'State', 'Roles', 'Host', 'Configuration', 'Started'], s.members.map(member))),
    card(['Workers', aside('in the last 10 seconds; a crossing transaction uses several workers')], { flush: true },
      table('Workers', ['Worker', 'Busy', 'Transactions/s', 'Lock waits/s', 'Crossing'],
        s.workers.flatMap((w) => (w.loads.length ? w.loads.map((load) => worker(w, load)) : [worker(w)])))),
  ];
}

function partitions(s) {
  const pause = (concern, partition) => pauser({ concern, partition },
    s.pauses.some(({ scope }) => scope.concern === concern && (scope.partition ?? -1) === (partition ?? -1)));
  return h('div', { class: 'cols two' }, s.concerns.map((c) => card([c.name, aside(plural(c.partitions.length, 'partition'))],
    { flush: true, actions: pause(c.name) },
    table(`Partitions of ${c.name}`, ['#', 'Owner', 'Lag', ''], c.partitions.map((p) => h('tr', { title: `At offset ${p.committed} of ${p.end}` },
      td(p.partition), td([p.owner || 'no owner', ' ', p.paused ? badge('paused') : null], 'mono'), td(lag([p]), 'num'),
      td(pause(c.name, p.partition), 'num')))))));
}

function storage(s) {
  return [...Map.groupBy(s.storage, (x) => x.target)].map(([target, rows]) => {
    const state = s.databases.find((d) => d.target === target)?.state ?? 'change handler';
    return card([icon('storage', 18), target, badge(state), aside(`${lag(rows)} to write`)],
      { flush: true, actions: pauser({ target }, rows.some((x) => x.paused)) },
      table(`Concerns in ${target}`, ['Concern', 'Workers', 'Changes to write'],
        rows.map((x) => h('tr', null, td(x.concern), td(x.members.join(' ') || 'none', 'mono wide-only'), td(lag([x]), 'num')))));
  });
}

function callers(res) {
  if (!res.callers.length) return empty('inbox', 'No callers in the last minute');
  return card(['Busiest callers', aside('in the last minute; edge.callers in the platform file sets their limits')], { flush: true },
    table('Callers', ['Caller', 'Requests', 'Rejected', 'In flight', 'Budget used', 'Limit', 'Edge'], res.callers.map((c) => h('tr', null,
      td(c.caller, 'mono'), [c.requests, c.rejected, c.in_flight].map((n) => td(num(n), 'num')),
      td([`${c.budget_used}%`, meter(c.budget_used / 100)], 'num'), td(c.limit ? chip(c.limit) : 'none'), td(c.edge, 'mono muted nowrap')))));
}
