// One transaction: its steps, changes and log records.
import { h, put, icon } from '../dom.js';
import { get, post, segment } from '../api.js';
import { duration, full, plural } from '../format.js';
import { badge, callout, card, chip, diff, empty, errorCallout, facts, failure, ident, instanceLink, loading, pageHead, stale, tree, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act, portal } from '../session.js';
import { poll } from '../poll.js';

const over = ['committed', 'aborted', 'unknown'];

export function transaction(root, r) {
  const id = r.parts[0];
  let drawn = '', read = 0, open = new Set(), at = -1;
  put(root, loading());
  const turn = poll(1500, async (signal) => {
    let t;
    try { t = await get(`/v1/activity/transactions/${segment(id)}`, {}, { signal }); } catch (err) {
      if (err.name === 'AbortError') throw err;
      if (drawn && (err.status === 0 || err.status === 503)) return void stale(root, err, read);
      drawn = '';
      put(root, back(), failure(err, () => turn.now()));
      if (err.status === 400 || err.status === 403) turn.stop();
      return;
    }
    read = Date.now();
    stale(root);
    const now = JSON.stringify(t);
    if (now !== drawn) { drawn = now; draw(t); }
    // Changes reach the log shortly after the response, so keep polling for 5 s.
    if (over.includes(t.state) && (t.state === 'unknown' || Date.now() - Number(t.ended_ms) > 5000)) turn.stop();
  });

  function draw(t) {
    put(root, back(), head(t), t.summary ? h('p', { class: 'summary' }, t.summary) : null, t.error && Object.keys(t.error).length ? errorCallout(t.error) : null,
      t.truncated ? callout('warn', 'Too many records', 'Only the first ones are shown.') : null,
      t.state === 'unknown' && !t.records.length
        ? empty('search', 'Transaction not found', `According to its id, it was submitted at ${full(t.submitted_ms)}. Its records may have expired.`)
        : [visits(t), timeline(t, open)]);
    mark();
  }

  function head(t) {
    const commands = [...new Set(t.steps.map((s) => s.command))].join(' · ') || 'Transaction';
    const took = Number(t.ended_ms) ? duration(t.ended_ms - t.submitted_ms) : '';
    const trace = t.trace_id && portal.trace_url ? h('a', { href: portal.trace_url.replaceAll('{trace_id}', t.trace_id), target: '_blank', rel: 'noreferrer' }, 'Open the trace', icon('external', 13)) : t.trace_id ? ident(t.trace_id, { short: true }) : null;
    return h('div', null,
      pageHead([badge(t.state), commands], ident(t.txn_id),
        over.includes(t.state) ? null : act('Cancel…', 'operator', () => cancel(t), { tone: 'danger', icon: icon('cross') }),
        t.state === 'stuck' ? act('Try again…', 'operator', () => retry(t), { icon: icon('retry') }) : null),
      facts(t.request ? ['Request', t.request] : null, t.caller ? ['Caller', h('a', { href: `#/history?${new URLSearchParams({ caller: t.caller })}` }, t.caller)] : null, ['Submitted', when(t.submitted_ms)], took ? ['Took', took] : over.includes(t.state) ? null : ['Running for', duration(Date.now() - t.submitted_ms)], ['Attempts', String(t.attempts || 0)],
        ['Isolation', t.saga ? 'saga' : 'isolated'], Number(t.not_before_ms) ? ['Not before', full(t.not_before_ms)] : null, !over.includes(t.state) && Number(t.deadline_ms) ? ['Deadline', when(t.deadline_ms)] : null,
        t.idempotency_key ? ['Idempotency key', h('span', { class: 'mono' }, t.idempotency_key)] : null,
        t.original_txn_id ? ['Retry of', h('a', { href: `#/transactions/${t.original_txn_id}`, class: 'mono' }, t.original_txn_id)] : null, trace ? ['Trace', trace] : null));
  }

  function cancel(t) {
    confirm({
      title: 'Cancel this transaction?', action: 'Cancel it', tone: 'danger',
      text: 'It is aborted and its locks are released. If it commits first, it stays committed.',
      run: async (reason) => { const s = await post(`/v1/transactions/${segment(t.txn_id)}:cancel`, { reason }); turn.now(); return `It is ${s.state.replace('STATE_', '').toLowerCase()}`; },
    });
  }
  function retry(t) {
    confirm({
      title: 'Try again?', action: 'Try again', text: 'The failed compensation runs again, followed by the remaining ones.',
      run: async (reason) => { const s = await post(`/v1/transactions/${segment(t.txn_id)}:retry`, { reason }); turn.now(); return `It is ${s.state.replace('STATE_', '').toLowerCase()}`; },
    });
  }

  const rows = () => [...root.querySelectorAll('.timeline > li')];
  function mark() { rows().forEach((el, i) => el.classList.toggle('chosen', i === at)); }
  function move(by) { const list = rows(); if (!list.length) return; at = Math.max(0, Math.min(list.length - 1, at + by)); mark(); list[at].scrollIntoView({ block: 'nearest' }); }
  return {
    leave() { turn.stop(); },
    keys: { Escape: () => { location.hash = '#/transactions'; }, r: () => turn.now(), j: () => move(1), k: () => move(-1), Enter: () => { const d = rows()[at]?.querySelector('details'); if (d) d.open = !d.open; } },
  };
}

const back = () => h('a', { class: 'back', href: '#/transactions' }, icon('back', 15), 'Transactions');

function visits(t) {
  const by = new Map();
  t.steps.forEach((step, i) => { const v = Number(step.visit); if (!by.has(v)) by.set(v, []); by.get(v).push([step, i]); });
  return card(`Steps`, { actions: h('span', { class: 'muted small' }, `${plural(t.steps.length, 'step')} in ${plural(by.size, 'visit')}`) },
    [...by.entries()].sort((a, b) => a[0] - b[0]).map(([v, steps]) => {
      const [first] = steps[0];
      const changed = steps.map(([st]) => st).find((st) => st.changed);
      return h('div', { class: 'visit' },
        h('div', { class: 'visit-head' }, h('span', { class: 'n', 'aria-hidden': 'true' }, v + 1), instanceLink(first.concern, first.key), h('span', { class: 'muted small' }, `partition ${first.partition}`),
          h('div', { class: 'spring' }), changed ? badge(changed.deleted ? 'deleted' : Number(changed.before_version) ? `version ${changed.before_version} → ${changed.after_version}` : changed.before_unknown ? `version ${changed.after_version}` : 'created', changed.deleted ? 'bad' : 'good') : null),
        h('ol', { class: 'steps' }, steps.map(([st, i]) => h('li', null, h('div', { class: 'step-head' }, h('b', null, st.command), chip(st.access), st.added ? chip('added by the processor', 'To keep a value unique') : null, st.outcome ? badge(st.outcome, outcomes[st.outcome] ?? '') : null, h('span', { class: 'muted small' }, `step ${i + 1}`)),
          h('div', { class: 'io' }, io('in', st.payload), st.result !== null ? io('out', st.result) : null)))),
        changed ? h('div', { class: 'change' }, h('h4', null, 'The instance', h('span', { class: 'muted' }, ' before and after')), diff(body(changed.before), body(changed.after), { unknown: changed.before_unknown }),
          changed.before_unknown ? h('p', { class: 'muted small' }, 'The previous version was not found in the change feed.') : null) : null);
    }));
}
const body = (v) => (v && typeof v === 'object' && 'value' in v ? { ...v.value, ...(v.related ? { related: v.related } : {}) } : v);
const isEmpty = (v) => v === null || v === '' || typeof v === 'object' && !Object.keys(v).length;
const io = (label, v) => h('div', null, h('span', { class: 'io-label' }, label), isEmpty(v) ? h('span', { class: 'j-null' }, 'nothing') : tree(v));

const outcomes = { done: 'good', failed: 'bad', kept: 'warn', 'to be undone': 'bad' };
export const tones = { process: 'accent', state: 'warn', storage: 'good', 'dead-letter': 'bad', response: 'violet' };

function timeline(t, open) {
  const begin = Number(t.submitted_ms);
  const end = Math.max(begin + 1, ...t.records.map((r) => Number(r.time_ms)));
  let attempt = 0;
  return card('Timeline', { actions: h('span', { class: 'muted small' }, `${plural(t.records.length, 'record')} over ${duration(end - begin)}`) },
    h('ol', { class: 'timeline' }, t.records.map((r) => {
      const key = `${r.topic}/${r.partition}/${r.offset}/${r.key}`;
      const own = Number(r.record?.visit?.attempt ?? r.record?.suspended_visit?.visit?.attempt ?? 0);
      const again = own > attempt && attempt > 0;
      attempt = Math.max(attempt, own);
      return h('li', { class: tones[r.kind] ?? '' },
        again ? h('div', { class: 'attempt' }, `attempt ${own}`) : null,
        h('details', { open: open.has(key), ontoggle: (e) => { if (e.target.open) open.add(key); else open.delete(key); } },
          h('summary', null,
            h('span', { class: 'offset mono', title: full(r.time_ms) }, `+${duration(r.time_ms - begin)}`),
            h('span', { class: 'bar', 'aria-hidden': 'true' }, h('i', { style: { left: `${(100 * (r.time_ms - begin)) / (end - begin)}%` } })),
            h('span', { class: 'what' }, h('b', null, r.what), h('span', { class: 'text' }, r.text)),
            h('span', { class: 'place mono', title: r.topic }, `${r.kind} ${r.concern || 'platform'}[${r.partition}]@${r.offset}`)),
          h('div', { class: 'record' }, h('div', { class: 'muted small mono' }, `${r.topic} · partition ${r.partition} · offset ${r.offset} · ${full(r.time_ms)}`), tree(r.record))));
    })));
}
