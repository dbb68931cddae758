// One transaction: its steps, changes and log records.
import { h, icon } from '../dom.js';
import { get, post, segment } from '../api.js';
import { code, duration, full, functionName, now, plural } from '../format.js';
import { badge, callout, card, chip, empty, errorCallout, facts, ident, instanceLink, note, pageHead, tree, when } from '../ui.js';
import { diff } from '../diff.js';
import { confirm } from '../dialog.js';
import { act, portal } from '../session.js';
import { href, term } from '../list.js';
import { section } from '../poll.js';

const over = ['committed', 'aborted', 'unknown'];

export function transaction(id) {
  const open = new Set(); // the expanded records
  const draw = (t) => [head(t),
    t.summary ? h('p', { class: 'summary' }, t.summary) : null,
    t.error && Object.keys(t.error).length ? errorCallout(t.error) : null,
    t.truncated ? callout('warn', 'Records may be missing', 'Only a part of the log was searched. The state is not affected.') : null,
    t.state === 'unknown' && !t.records.length
      ? empty('search', 'Transaction not found', `According to its id, it was submitted at ${full(t.submitted_ms)}. Its records may have expired.`)
      : [changes(t), call(t), steps(t), timeline(t, open)]];
  let askedAt;
  const load = (signal) => {
    askedAt = now();
    return get(`/v1/platform/transactions/${segment(id)}`, {}, { signal });
  };
  // Changes reach the log shortly after the response. A new transaction that is unknown may be in transit.
  const settled = (t) => (t.state === 'unknown' ? askedAt - t.submitted_ms > 60_000 : over.includes(t.state) && askedAt - t.ended_ms > 5000);
  return section(load, draw, settled);
}

function head(t) {
  const name = t.request || functionName(t.function) || t.steps[0]?.command || 'Transaction';
  const took = Number(t.ended_ms) ? duration(t.ended_ms - Math.max(t.submitted_ms, t.not_before_ms)) : '';
  const trace = t.trace_id && portal.trace_url ? h('a', { href: portal.trace_url.replaceAll('{trace_id}', t.trace_id), target: '_blank', rel: 'noreferrer' }, 'Open the trace', icon('external', 13)) : t.trace_id ? ident(t.trace_id, { short: true }) : null;
  return h('div', null,
    pageHead([badge(t.state), name], ident(t.txn_id),
      over.includes(t.state) ? null : act('Cancel…', 'operator', () => cancel(t), { tone: 'danger', icon: icon('cross') }),
      t.state === 'stuck' ? act('Try again…', 'operator', () => retry(t), { icon: icon('retry') }) : null),
    facts(t.caller ? ['Caller', h('a', { href: href('transactions', { q: term('caller', t.caller) }) }, t.caller)] : null, ['Submitted', when(t.submitted_ms)], took ? ['Took', took] : null, ['Attempts', String(t.attempts || 0)],
      ['Isolation', t.saga ? 'saga' : 'isolated'], Number(t.not_before_ms) ? ['Not before', full(t.not_before_ms)] : null, !over.includes(t.state) && Number(t.deadline_ms) ? ['Deadline', when(t.deadline_ms)] : null,
      t.idempotency_key ? ['Idempotency key', h('span', { class: 'mono' }, t.idempotency_key)] : null,
      t.original_txn_id ? ['Retry of', h('a', { href: `#/transactions/${t.original_txn_id}`, class: 'mono' }, t.original_txn_id)] : null, trace ? ['Trace', trace] : null));
}

function cancel(t) {
  confirm({
    title: 'Cancel this transaction?', action: 'Cancel it', tone: 'danger',
    text: 'It is aborted and its locks are released. A saga undoes its completed steps, or becomes stuck if one of them cannot be undone. If it commits first, it stays committed.',
    run: async (reason) => { const s = await post(`/v1/transactions/${segment(t.txn_id)}:cancel`, { reason }); return `It is ${s.state.replace('STATE_', '').toLowerCase()}`; },
  });
}
function retry(t) {
  confirm({
    title: 'Try again?', action: 'Try again', text: 'The saga continues from the step or the compensation at which it has stopped.',
    run: async (reason) => { const s = await post(`/v1/transactions/${segment(t.txn_id)}:retry`, { reason }); return `It is ${s.state.replace('STATE_', '').toLowerCase()}`; },
  });
}

// changes shows each of the application's instances before and after the transaction, or each step and compensation
// of a saga.
function changes(t) {
  const flatten = (list, outcome) => list.flatMap((st) => [{ ...st, outcome: outcome ?? st.outcome }, ...flatten(st.calls, outcome ?? st.outcome)]);
  const changed = flatten([...t.steps, ...t.other_changes]).filter((st) => st.changed && !portal.internal_concerns.includes(st.concern));
  const effect = (st) => {
    if (st.deleted) return badge('deleted', 'bad');
    return badge(Number(st.before_version) || st.before_unknown ? `version ${st.after_version}` : 'created', 'good');
  };
  const fate = ({ outcome }) => t.saga && outcome && outcome !== 'done' && badge(outcome, outcomes[outcome]);
  return h('div', { class: 'cols two' }, changed.map((st) => card([instanceLink(st.concern, st.key, { short: true }), effect(st), fate(st)], { flush: true },
    diff(body(st.before), body(st.after), { unknown: st.before_unknown, changedMasks: st.changed_masks }),
    st.before_unknown ? note('The previous version was not found in the change feed.') : null)));
}

// call shows the function of a transaction, with its request and its response.
function call(t) {
  if (!t.function) return null;
  return card('Function', { actions: h('a', { class: 'mono small', href: href('transactions', { function: t.function }) }, t.function) },
    h('div', { class: 'io' }, io('request', t.payload), t.response !== null ? io('response', t.response) : null));
}

function steps(t) {
  return card('Steps', { actions: h('span', { class: 'muted small' }, plural(t.steps.length, 'step')) },
    t.steps.length ? t.steps.map((st, i) => step(st, String(i + 1), true))
      : h('p', { class: 'muted' }, over.includes(t.state) ? 'No calls are recorded.' : 'The calls appear once the transaction waits, moves to another processor or ends.'));
}

// step shows a call, and the calls within it. Those have no values.
function step(st, number, values) {
  return h('div', { class: 'step' },
    h('div', { class: 'step-head' }, h('span', { class: 'n' }, number), h('b', { title: st.function || null }, st.command || functionName(st.function) || 'Sleep'),
      st.command ? [instanceLink(st.concern, st.key), h('span', { class: 'muted small' }, `partition ${st.partition}`)] : null,
      chip(st.access), st.added ? chip('added by the processor', 'To maintain a constraint or an index') : null, st.outcome ? badge(st.outcome, outcomes[st.outcome]) : null,
      st.compensation ? h('span', { class: 'muted small', title: st.compensation }, `compensation: ${functionName(st.compensation)}`) : null,
      Number(st.until_ms) ? h('span', { class: 'muted small' }, `until ${full(st.until_ms)}`) : null),
    values && st.access !== 'sleep' ? h('div', { class: 'io' }, io('in', st.payload), st.result !== null ? io('out', st.result) : null) : null,
    st.error ? h('p', { class: 'err' }, [code(st.error), st.error.message].filter(Boolean).join(': ')) : null,
    st.calls.map((inner, i) => step(inner, `${number}.${i + 1}`, false)));
}
const body = (v) => (v && typeof v === 'object' && 'value' in v ? { ...v.value } : v);
const isEmpty = (v) => v === null || v === '' || typeof v === 'object' && !Object.keys(v).length;
const io = (label, v) => h('div', null, h('span', { class: 'io-label' }, label), isEmpty(v) ? h('span', { class: 'j-null' }, 'nothing') : tree(v));

const outcomes = { done: 'good', failed: 'bad', kept: 'warn', undone: 'warn', compensation: 'info', 'to be undone': 'bad' };
export const tones = { process: 'accent', state: 'warn', storage: 'good', 'dead-letter': 'bad', response: 'violet' };

function timeline(t, open) {
  const begin = Number(t.submitted_ms);
  const end = Math.max(begin + 1, ...t.records.map((r) => Number(r.time_ms)));
  let attempt = 0;
  return card('Timeline', { actions: h('span', { class: 'muted small' }, `${plural(t.records.length, 'record')} over ${duration(end - begin)}`) },
    h('ol', { class: 'timeline' }, t.records.map((r) => {
      const key = `${r.topic}/${r.partition}/${r.offset}/${r.key}`;
      const own = Number(r.record?.visit?.attempt ?? r.record?.suspended_visit?.visit?.attempt ?? 0);
      const again = !t.saga && own > attempt && attempt > 0; // each step of a saga has its own attempt
      attempt = Math.max(attempt, own);
      return h('li', { class: tones[r.kind] ?? '' },
        again ? h('div', { class: 'attempt' }, `attempt ${own}`) : null,
        h('details', { open: open.has(key), ontoggle: (e) => { if (e.target.open) open.add(key); else open.delete(key); } },
          h('summary', { 'data-row': key },
            h('span', { class: 'offset mono', title: full(r.time_ms) }, `+${duration(r.time_ms - begin)}`),
            h('span', { class: 'bar', 'aria-hidden': 'true' }, h('i', { style: { left: `${(100 * (r.time_ms - begin)) / (end - begin)}%` } })),
            h('span', { class: 'what' }, h('b', null, r.what), h('span', { class: 'text' }, r.text)),
            h('span', { class: 'place mono', title: r.topic }, `${r.kind} ${r.concern || 'platform'}[${r.partition}]@${r.offset}`)),
          h('div', { class: 'record' }, h('div', { class: 'muted small mono' }, `${r.topic} · partition ${r.partition} · offset ${r.offset} · ${full(r.time_ms)}`), tree(r.record))));
    })));
}
