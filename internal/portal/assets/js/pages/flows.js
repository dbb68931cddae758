// Schedules and sources.
import { h, put, icon } from '../dom.js';
import { get, post } from '../api.js';
import { duration, plural } from '../format.js';
import { badge, card, empty, failure, loading, pageHead, table, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act } from '../session.js';
import { poll } from '../poll.js';
import { pauser } from './concerns.js';

const tones = { waiting: 'good', running: 'info', late: 'bad', failed: 'bad' };

export function flows(root) {
  const body = h('div', null, loading());
  put(root, pageHead('Flows', 'The schedules and sources in the platform file.', h('button', { type: 'button', onclick: () => turn.now() }, icon('retry'), 'Refresh')), body);
  const turn = poll(4000, async (signal) => {
    try {
      const [s, status] = await Promise.all([get('/v1/platform/schedules', {}, { signal }), get('/v1/platform/status', {}, { signal })]);
      draw(s.schedules, status.sources);
    } catch (err) { if (err.name === 'AbortError') throw err; put(body, failure(err, () => turn.now())); }
  });
  const run = (s) => act('Run now…', 'operator', () => confirm({
    title: `Run ${s.name} now?`, action: 'Run', text: `${s.method} is called once, in addition to the scheduled runs.`,
    run: async (reason) => { await post('/v1/platform/schedules:run', { schedule: s.name, reason }); turn.now(); return `${s.name} has started`; },
  }), { small: true, icon: icon('play', 14), why: s.state === 'running' ? 'It is already running.' : null });
  const sources = (list) => list.map((s) => card([icon('messages', 18), s.name, s.paused ? badge('paused') : s.members.length ? badge('active', 'good') : badge('no edge', 'bad'), h('span', { class: 'muted small' }, `records of ${s.topic}`)],
    { actions: [h('span', { class: 'muted small' }, `${s.exact ? '' : 'up to '}${plural(s.lag, 'record')} to process`), pauser({ source: s.name }, s.paused, () => turn.now())] },
    h('p', { class: 'muted small' }, 'Records that cannot be processed become ', h('a', { href: '#/dead-letters' }, 'dead letters'), '.')));
  function draw(list, others) {
    put(body, sources(others), list.length ? list.map((s) => card([icon('clock', 18), s.name, badge(s.state, tones[s.state]), h('span', { class: 'muted small' }, `${s.cron} in ${s.time_zone} · ${s.method}`)],
      { flush: true, actions: [Number(s.next_ms) ? h('span', { class: 'muted small' }, 'next ', when(s.next_ms)) : null, run(s), pauser({ schedule: s.name }, Number(s.next_ms) === 0, () => turn.now())] },
      s.runs.length ? table(`Runs of ${s.name}`, ['Planned', 'Took', 'Result', 'Transaction'], s.runs.map((r) => h('tr', null,
        h('td', { class: 'nowrap' }, when(r.planned_ms)), h('td', { class: 'muted' }, Number(r.ended_ms) ? duration(r.ended_ms - r.begun_ms) : '—'),
        h('td', { class: 'reason' }, r.error ? r.error.message : Number(r.ended_ms) ? badge('done', 'good') : badge('running', 'info')),
        h('td', null, r.txn_id ? r.txn_id.split(', ').map((id) => h('a', { class: 'mono', href: `#/transactions/${id}` }, id.slice(-12), ' ')) : '—')))) : empty('clock', 'No runs yet'))) : others.length ? null : empty('clock', 'No schedules or sources', 'Add them in the platform file.'));
  }
  return { leave: () => turn.stop(), keys: { r: () => turn.now() } };
}
