// Schedules and sources.
import { shortId } from '../keys.js';
import { h, icon } from '../dom.js';
import { get, post } from '../api.js';
import { duration, num } from '../format.js';
import { badge, card, empty, note, pageHead, table, td, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act } from '../session.js';
import { section } from '../poll.js';
import { pauser } from './cluster.js';

const tones = { waiting: 'good', running: 'info', late: 'bad', failed: 'bad' };

export function flows() {
  return [pageHead('Flows', 'The schedules and sources in the platform file.'),
    section((signal) => get('/v1/platform/schedules', {}, { signal }),
      ({ schedules }) => (schedules.length ? schedules.map(schedule) : empty('clock', 'No schedules', 'Add them in the platform file.'))),
    section((signal) => get('/v1/platform/status', {}, { signal }), (status) => (status.sources.length ? sources(status.sources) : null))];
}

function schedule(s) {
  const runNow = act('Run now…', 'operator', () => confirm({
    title: `Run ${s.name} now?`, action: 'Run', text: `${s.method} runs once, in addition to the scheduled runs.`,
    run: async (reason) => {
      await post('/v1/platform/schedules:run', { schedule: s.name, reason });
      return `${s.name} has started`;
    },
  }), { small: true, icon: icon('play', 14), why: s.state === 'running' ? 'It is already running.' : null });
  const paused = Number(s.next_ms) === 0;
  const runs = s.runs.map((r) => h('tr', null,
    td(when(r.planned_ms), 'nowrap'),
    td(Number(r.ended_ms) ? duration(r.ended_ms - r.begun_ms) : '—', 'num'),
    td(r.error ? r.error.message : badge(Number(r.ended_ms) ? 'done' : 'running'), 'reason'),
    td(r.txn_id ? r.txn_id.split(', ').map((id) => h('a', { href: `#/transactions/${id}` }, shortId(id), ' ')) : '—', 'mono')));
  return card([icon('clock', 18), s.name, badge(s.state, tones[s.state]), h('span', { class: 'muted small' }, `${s.cron} in ${s.time_zone} · ${s.method}`)],
    { flush: true, actions: [paused ? null : h('span', { class: 'muted small' }, 'next ', when(s.next_ms)), runNow, pauser({ schedule: s.name }, paused)] },
    runs.length ? table(`Runs of ${s.name}`, ['Planned', 'Took', 'Result', 'Transaction'], runs) : note('No runs yet.'));
}

function sources(list) {
  return card('Sources', { flush: true }, table('Sources', ['Source', 'Topic', 'Edges', 'Records to process', ''], list.map((s) => h('tr', null,
    td([s.name, ' ', s.paused ? badge('paused') : null]), td(s.topic, 'mono'), td(s.members.join(' ') || 'none', 'mono'),
    td(`${s.exact ? '' : 'up to '}${num(s.lag)}`, 'num'), td(pauser({ source: s.name }, s.paused), 'num')))));
}
