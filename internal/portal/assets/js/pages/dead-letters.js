// What was quarantined, and what is to become of it.
import { h, put, icon } from '../dom.js';
import { get, post, segment } from '../api.js';
import { full, plural } from '../format.js';
import { badge, callout, card, empty, facts, failure, ident, instanceLink, loading, pageHead, select, table, tree, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act, portal } from '../session.js';
import { poll } from '../poll.js';

const dispositions = {
  aborted: 'Its transaction was refused, and nothing took effect: it can run again as a new one.', unreadable: 'Nobody could read it, so nobody acted on it: it can go back as it is.',
  undoing: 'What its saga had done is being undone.', compensating: 'A compensation failed and is tried again.', partially_undone: 'Its saga ended, and some of what it had done stays.', parent_not_updated: 'A parent was not told of a child.',
};

export function deadLetters(root, r) {
  if (r.parts.length === 2) return one(root, r.parts[0], r.parts[1]);
  const filter = { concern: r.query.get('concern') ?? '', error: '' };
  const body = h('div', null, loading());
  const sub = h('span', null, 'Records that could not be processed. Later ones went on without them.');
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
      return filter.error !== ''; // which may have to be looked for in all there is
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
      : filter.concern || filter.error ? empty('search', 'Nothing matches') : empty('check', 'Nothing was quarantined', 'Every record that came could be processed.'),
    res.next_page_token ? h('p', { class: 'muted small' }, 'There are more; narrow the filter to see them.') : null);
    tools();
  }
  function tools() {
    const picked = list.filter((e) => chosen.has(name(e)));
    const open = picked.filter((e) => !e.redrive_state);
    const why = picked.length ? null : 'Choose records first.';
    put(bar, h('span', { class: 'muted small' }, picked.length ? `${picked.length} chosen` : ''), act('Redrive…', 'operator', () => redrive(picked, () => { chosen.clear(); turn.now(); }), { tone: 'primary', why, icon: icon('retry') }),
      act('Discard…', 'operator', () => discard(open, () => { chosen.clear(); turn.now(); }), { why: why ?? (open.length ? null : 'Something was done with them already.') }));
  }
  const open = (e) => { location.hash = `#/dead-letters/${segment(e.concern)}/${e.offset}`; };
  const rows = () => [...root.querySelectorAll('tbody tr')];
  const move = (by) => { const l = rows(); if (!l.length) return; at = Math.max(0, Math.min(l.length - 1, at + by)); l.forEach((el, i) => el.classList.toggle('chosen', i === at)); l[at].scrollIntoView({ block: 'nearest' }); };
  tools();
  return { leave: () => turn.stop(), keys: { j: () => move(1), k: () => move(-1), Enter: () => list[at] && open(list[at]), r: () => { drawn = ''; turn.now(); }, x: () => rows()[at]?.querySelector('input')?.click() } };
}

// byConcern runs a request for each Concern, since offsets are those of its topic.
async function byConcern(list, path, more) {
  const by = Map.groupBy(list, (e) => e.concern);
  const items = [];
  for (const [concern, own] of by) items.push(...(await post(path, { concern, offsets: own.map((e) => e.offset), ...more })).items);
  return items;
}

// outcomes tells what would become of records.
function outcomes(items) {
  return h('ul', { class: 'outcomes' }, items.slice(0, 30).map((i) => h('li', null, badge(i.outcome === 'redriven' ? 'can run again' : i.outcome, i.outcome === 'rejected' ? 'bad' : i.outcome === 'postponed' ? 'warn' : 'good'), ' ', h('span', { class: 'mono' }, `${i.concern}@${i.offset}`), i.error ? h('div', { class: 'muted small' }, i.error) : null)));
}

function redrive(list, after) {
  const plan = h('div', null, 'Looking what would become of them…');
  confirm({
    title: `Redrive ${plural(list.length, 'record')}?`, action: 'Redrive', body: plan, text: 'Each runs again, once, in order of age. Mend the cause first.',
    run: async (reason) => {
      const items = await byConcern(list, '/v1/platform/dead-letters:redrive', { reason, wait: true });
      after();
      const n = items.filter((i) => i.outcome === 'redriven').length;
      if (n < items.length) throw new Error(items.filter((i) => i.outcome !== 'redriven').map((i) => `${i.concern}@${i.offset} ${i.outcome}: ${i.error}`).join('\n'));
      return `${plural(n, 'record')} redriven`;
    },
  });
  byConcern(list, '/v1/platform/dead-letters:redrive', { dry_run: true }).then((items) => put(plan, outcomes(items))).catch((err) => put(plan, callout('bad', 'It cannot be told what would become of them', err.message)));
}

function discard(list, after) {
  confirm({
    title: `Discard ${plural(list.length, 'record')}?`, action: 'Discard', tone: 'danger', text: 'It is noted that they are not to be redriven. They stay in the error topic until its retention ends.',
    run: async (reason) => { await byConcern(list, '/v1/platform/dead-letters:discard', { reason }); after(); return `${plural(list.length, 'record')} discarded`; },
  });
}

function one(root, concern, offset) {
  const body = h('div', null, loading());
  put(root, h('a', { class: 'back', href: '#/dead-letters' }, icon('back', 15), 'Dead letters'), body);
  const turn = poll(10_000, async (signal) => {
    try {
      const e = await get(`/v1/platform/dead-letters/${segment(concern)}/${offset}`, {}, { signal });
      put(body, pageHead([h('span', { class: 'muted' }, `${concern}@${offset}`)], e.reason, act('Redrive…', 'operator', () => redrive([e], () => turn.now()), { tone: 'primary', icon: icon('retry') }), act('Discard…', 'operator', () => discard([e], () => turn.now()), { why: e.redrive_state === 'redriving' ? 'A redrive was begun: it may have been sent.' : e.redrive_state ? `It was ${e.redrive_state} already.` : null })),
        e.redrive_state === 'redriving' ? callout('warn', 'A redrive was begun', 'If it was interrupted, redrive it again: nothing happens twice.') : e.redrive_state ? callout(e.redrive_state === 'redriven' ? 'good' : '', `It was ${e.redrive_state}.`) : dispositions[e.disposition] ? callout(e.disposition === 'aborted' || e.disposition === 'unreadable' ? '' : 'warn', e.disposition.replaceAll('_', ' '), dispositions[e.disposition]) : null,
        facts(['When', full(e.time_ms)], ['Transaction', e.txn_id ? ident(e.txn_id, { short: true, href: `#/transactions/${e.txn_id}` }) : '—'], ['Read at', h('span', { class: 'mono' }, `${e.source_topic}[${e.source_partition}]@${e.source_offset}`)], ['Key', h('span', { class: 'mono' }, e.key || '—')]),
        card('Record', {}, tree(e.record)));
      return true;
    } catch (err) { if (err.name === 'AbortError') throw err; put(body, failure(err, () => turn.now())); }
  });
  return { leave: () => turn.stop(), keys: { Escape: () => { location.hash = '#/dead-letters'; }, r: () => turn.now() } };
}
