// Dead letters: list, inspect, redrive and discard.
import { h, put, icon } from '../dom.js';
import { get, post, segment } from '../api.js';
import { full, plural } from '../format.js';
import { badge, callout, card, empty, facts, failure, ident, instanceLink, loading, pageHead, select, table, tree, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act, portal } from '../session.js';
import { poll } from '../poll.js';

const dispositions = {
  aborted: 'The transaction was aborted and had no effect. It can be redriven as a new transaction.', unreadable: 'The record could not be decoded and had no effect. It can be resent unchanged.',
  undoing: 'The earlier steps of its saga are being undone.', unfinished: 'Its saga tries the step again, or is stuck.', partially_undone: 'Its saga failed, and some of its effects remain.',
};

export function deadLetters(root, r) {
  if (r.parts.length === 2) return one(root, r.parts[0], r.parts[1]);
  const filter = { concern: r.query.get('concern') ?? '', error: '' };
  const body = h('div', null, loading());
  const sub = h('span', null, 'Records that could not be processed and were skipped.');
  const chosen = new Set();
  let list = [], at = -1, drawn = '';
  const bar = h('div', { class: 'actions' });
  put(root, pageHead('Dead letters', sub, bar),
    h('div', { class: 'filters' }, select('Concern', [['', 'Any Concern'], ...portal.concerns.map((c) => [c, c])], filter.concern, (v) => { filter.concern = v; drawn = ''; turn.now(); }),
      h('div', { class: 'searchbox' }, icon('search', 15), h('input', { type: 'search', 'data-search': true, placeholder: 'Reason contains', 'aria-label': 'Part of the reason', onchange: (e) => { filter.error = e.target.value.trim(); drawn = ''; turn.now(); } }))), body);
  const turn = poll(5000, async (signal) => {
    try {
      const res = await get('/v1/platform/dead-letters', { ...filter, page_size: 500 }, { signal });
      list = res.dead_letters;
      const now = JSON.stringify(res);
      if (now !== drawn) draw(res);
      drawn = now;
      return filter.error !== ''; // a text filter may scan the whole topic, so stop polling
    } catch (err) { if (err.name === 'AbortError') throw err; drawn = ''; put(body, failure(err, () => turn.now())); }
  });
  const name = (e) => `${e.concern}/${e.offset}`;
  function draw(res) {
    const ids = new Set(list.map(name));
    for (const c of chosen) if (!ids.has(c)) chosen.delete(c);
    put(body, list.length ? card(null, { flush: true }, table('Dead letters', [h('span', { class: 'sr' }, 'Chosen'), 'When', 'Concern', 'Instance', 'Reason', 'Disposition', 'Transaction'],
      list.map((e, i) => h('tr', { class: i === at ? 'chosen' : '', onclick: (ev) => { if (!ev.target.closest('a,button,input')) open(e); } },
        h('td', null, h('input', { type: 'checkbox', 'aria-label': `Choose ${name(e)}`, checked: chosen.has(name(e)), onchange: (ev) => { if (ev.target.checked) chosen.add(name(e)); else chosen.delete(name(e)); tools(); } })),
        h('td', { class: 'nowrap muted' }, when(e.time_ms)), h('td', null, e.concern, h('span', { class: 'muted mono' }, `@${e.offset}`)), h('td', { class: 'mono clip' }, e.key), h('td', { class: 'reason' }, h('a', { href: `#/dead-letters/${segment(e.concern)}/${e.offset}` }, e.reason)),
        h('td', { class: 'nowrap' }, e.redrive_state ? badge(e.redrive_state) : badge(e.disposition, e.disposition === 'aborted' || e.disposition === 'unreadable' ? 'info' : 'warn')), h('td', null, e.txn_id ? h('a', { class: 'mono', href: `#/transactions/${e.txn_id}` }, e.txn_id.slice(-12)) : '—')))))
      : filter.concern || filter.error ? empty('search', 'Nothing matches') : empty('check', 'No dead letters', 'Every record has been processed.'),
    res.next_page_token ? h('p', { class: 'muted small' }, 'There are more; narrow the filter to see them.') : null);
    tools();
  }
  function tools() {
    const picked = list.filter((e) => chosen.has(name(e)));
    const open = picked.filter((e) => !e.redrive_state);
    const why = picked.length ? null : 'Choose records first.';
    put(bar, h('span', { class: 'muted small' }, picked.length ? `${picked.length} chosen` : ''), act('Redrive…', 'operator', () => redrive(picked, () => { chosen.clear(); turn.now(); }), { tone: 'primary', why, icon: icon('retry') }),
      act('Discard…', 'operator', () => discard(open, () => { chosen.clear(); turn.now(); }), { why: why ?? (open.length ? null : 'They have already been redriven or discarded.') }));
  }
  const open = (e) => { location.hash = `#/dead-letters/${segment(e.concern)}/${e.offset}`; };
  const rows = () => [...root.querySelectorAll('tbody tr')];
  const move = (by) => { const l = rows(); if (!l.length) return; at = Math.max(0, Math.min(l.length - 1, at + by)); l.forEach((el, i) => el.classList.toggle('chosen', i === at)); l[at].scrollIntoView({ block: 'nearest' }); };
  tools();
  return { leave: () => turn.stop(), keys: { j: () => move(1), k: () => move(-1), Enter: () => list[at] && open(list[at]), r: () => { drawn = ''; turn.now(); }, x: () => rows()[at]?.querySelector('input')?.click() } };
}

// byConcern sends one request per Concern, because offsets are relative to a Concern's topic.
async function byConcern(list, path, more) {
  const by = Map.groupBy(list, (e) => e.concern);
  const items = [];
  for (const [concern, own] of by) items.push(...(await post(path, { concern, offsets: own.map((e) => e.offset), ...more })).items);
  return items;
}

// outcomes lists the results of a dry run.
function outcomes(items) {
  return h('ul', { class: 'outcomes' }, items.slice(0, 30).map((i) => h('li', null, badge(i.outcome === 'redriven' ? 'can run again' : i.outcome, i.outcome === 'rejected' ? 'bad' : i.outcome === 'postponed' ? 'warn' : 'good'), ' ', h('span', { class: 'mono' }, `${i.concern}@${i.offset}`), i.error ? h('div', { class: 'muted small' }, i.error) : null)));
}

function redrive(list, after) {
  const plan = h('div', null, 'Running a preview…');
  confirm({
    title: `Redrive ${plural(list.length, 'record')}?`, action: 'Redrive', body: plan, text: 'Each is processed once, oldest first. Fix the cause first.',
    run: async (reason) => {
      const items = await byConcern(list, '/v1/platform/dead-letters:redrive', { reason, wait: true });
      after();
      const n = items.filter((i) => i.outcome === 'redriven').length;
      if (n < items.length) throw new Error(items.filter((i) => i.outcome !== 'redriven').map((i) => `${i.concern}@${i.offset} ${i.outcome}: ${i.error}`).join('\n'));
      return `${plural(n, 'record')} redriven`;
    },
  });
  byConcern(list, '/v1/platform/dead-letters:redrive', { dry_run: true }).then((items) => put(plan, outcomes(items))).catch((err) => put(plan, callout('bad', 'The preview failed', err.message)));
}

function discard(list, after) {
  confirm({
    title: `Discard ${plural(list.length, 'record')}?`, action: 'Discard', tone: 'danger', text: 'They can no longer be redriven. They stay in the dead-letter topic until its retention expires.',
    run: async (reason) => { await byConcern(list, '/v1/platform/dead-letters:discard', { reason }); after(); return `${plural(list.length, 'record')} discarded`; },
  });
}

function one(root, concern, offset) {
  const body = h('div', null, loading());
  put(root, h('a', { class: 'back', href: '#/dead-letters' }, icon('back', 15), 'Dead letters'), body);
  const turn = poll(10_000, async (signal) => {
    try {
      const e = await get(`/v1/platform/dead-letters/${segment(concern)}/${offset}`, {}, { signal });
      put(body, pageHead([h('span', { class: 'muted' }, `${concern}@${offset}`)], e.reason, act('Redrive…', 'operator', () => redrive([e], () => turn.now()), { tone: 'primary', icon: icon('retry') }), act('Discard…', 'operator', () => discard([e], () => turn.now()), { why: e.redrive_state === 'redriving' ? 'A redrive has started, so the record may already have been sent.' : e.redrive_state ? `It was already ${e.redrive_state}.` : null })),
        e.redrive_state === 'redriving' ? callout('warn', 'A redrive has started', 'If it was interrupted, it is safe to repeat it.') : e.redrive_state ? callout(e.redrive_state === 'redriven' ? 'good' : '', `It was ${e.redrive_state}.`) : dispositions[e.disposition] ? callout(e.disposition === 'aborted' || e.disposition === 'unreadable' ? '' : 'warn', e.disposition.replaceAll('_', ' '), dispositions[e.disposition]) : null,
        facts(['When', full(e.time_ms)], ['Transaction', e.txn_id ? ident(e.txn_id, { short: true, href: `#/transactions/${e.txn_id}` }) : '—'], e.function ? ['Function', h('span', { class: 'mono' }, e.function)] : null, ['Read at', h('span', { class: 'mono' }, `${e.source_topic}[${e.source_partition}]@${e.source_offset}`)], ['Key', h('span', { class: 'mono' }, e.key || '—')]),
        card('Record', {}, tree(e.record)));
      return true;
    } catch (err) { if (err.name === 'AbortError') throw err; put(body, failure(err, () => turn.now())); }
  });
  return { leave: () => turn.stop(), keys: { Escape: () => { location.hash = '#/dead-letters'; }, r: () => turn.now() } };
}
