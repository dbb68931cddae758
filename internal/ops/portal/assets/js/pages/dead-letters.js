// Dead letters: list, inspect, redrive and discard.
import { h, put, icon } from '../dom.js';
import { get, post, segment } from '../api.js';
import { full, plural } from '../format.js';
import { badge, callout, card, empty, facts, ident, pageHead, table, td, tree, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { anyOf, choice, filters, row, searchBox } from '../list.js';
import { act, allConcerns } from '../session.js';
import { once, paged, section } from '../poll.js';

const dispositions = {
  aborted: 'The work had no effect, and has no client that could retry it. It can be redriven as a new transaction.',
  returned: 'The transaction had no effect. Its client got the error, and decides whether to retry.', unreadable: 'The record could not be decoded and had no effect. It can be resent unchanged.',
  undoing: 'The earlier steps of its saga are being undone.', unfinished: 'Its saga tries the step again, or is stuck.', partially_undone: 'Its saga failed, and some of its effects remain.',
};

const address = (e) => `#/dead-letters/${segment(e.concern)}/${e.offset}`;
const hadNoEffect = (e) => ['aborted', 'unreadable', 'returned'].includes(e.disposition);

export function deadLetters(r) {
  if (r.parts.length === 2) return section((signal) => get(`/v1/platform/dead-letters/${r.parts.map(segment).join('/')}`, {}, { signal }), one, once);
  const { concern, error } = r.query;
  const checked = new Set();
  const id = (e) => address(e) + e.redrive_state; // an action unchecks its records
  const bar = h('div', { class: 'actions' }, actions([]));
  const load = (token, signal) => get('/v1/platform/dead-letters', { concern, error, page_size: 500, page_token: token }, { signal });

  function draw({ dead_letters: list }) {
    const drawBar = () => put(bar, actions(list.filter((e) => checked.has(id(e)))));
    const toggle = (e) => {
      if (!checked.delete(id(e))) checked.add(id(e));
      drawBar();
    };
    drawBar();
    if (!list.length) return concern || error ? empty('search', 'Nothing matches') : empty('check', 'No dead letters', 'Every record has been processed.');
    return card(null, { flush: true }, table('Dead letters', ['', 'Reason', 'Instance', 'State', 'When'], list.map((e) => row(address(e), [
      td(h('input', { type: 'checkbox', 'aria-label': `Choose ${e.concern}@${e.offset}`, checked: checked.has(id(e)), onchange: () => toggle(e) })),
      td(h('a', { href: address(e) }, e.reason), 'reason'),
      td(`${e.concern} ${e.key}`, 'mono clip wide-only'),
      td(e.redrive_state ? badge(e.redrive_state) : badge(e.disposition, hadNoEffect(e) ? 'info' : 'warn')),
      td(when(e.time_ms), 'num muted wide-only')]))));
  }
  return [pageHead('Dead letters', 'Records that could not be processed and were skipped.', bar),
    filters(r, searchBox(r, 'error', 'Part of the reason'), choice(r, 'concern', 'Concern', anyOf('Concern', allConcerns()))),
    paged(load, draw, () => Boolean(error))]; // a text filter may scan the whole topic, so it is not polled
}

function actions(list) {
  const open = list.filter((e) => !e.redrive_state);
  const unfinished = list.filter((e) => e.disposition !== 'returned' && (!e.redrive_state || e.redrive_state === 'redriving'));
  const why = list.length ? null : 'Choose records first.';
  return [act('Redrive…', 'operator', () => redrive(unfinished),
    { tone: 'primary', why: why ?? (unfinished.length ? null : 'Already redriven, discarded or returned to the client.'), icon: icon('retry') }),
    act('Discard…', 'operator', () => discard(open), { why: why ?? (open.length ? null : 'A redrive or a discard has already begun.') })];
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
  return h('ul', { class: 'outcomes' }, items.slice(0, 30).map((i) => h('li', null, badge(i.outcome === 'redriven' ? 'can run again' : i.outcome, i.outcome === 'rejected' ? 'bad' : 'good'), ' ', h('span', { class: 'mono' }, `${i.concern}@${i.offset}`), i.error ? h('div', { class: 'muted small' }, i.error) : null)));
}

function redrive(list) {
  confirm({
    title: `Redrive ${plural(list.length, 'record')}?`, action: 'Redrive', text: 'Each is processed once, oldest first. Fix the cause first.',
    preview: async () => outcomes(await byConcern(list, '/v1/platform/dead-letters:redrive', { dry_run: true })),
    run: async (reason) => {
      const items = await byConcern(list, '/v1/platform/dead-letters:redrive', { reason, wait: true });
      const n = items.filter((i) => i.outcome === 'redriven').length;
      if (n < items.length) throw new Error(items.filter((i) => i.outcome !== 'redriven').map((i) => `${i.concern}@${i.offset} ${i.outcome}: ${i.error}`).join('\n'));
      return `${plural(n, 'record')} redriven`;
    },
  });
}

function discard(list) {
  confirm({
    title: `Discard ${plural(list.length, 'record')}?`, action: 'Discard', tone: 'danger', text: 'They can no longer be redriven. They stay in the dead-letter topic until its retention expires.',
    run: async (reason) => { await byConcern(list, '/v1/platform/dead-letters:discard', { reason }); return `${plural(list.length, 'record')} discarded`; },
  });
}

function explain(e) {
  if (e.redrive_state === 'redriving') return callout('warn', 'A redrive has started', 'If it was interrupted, it is safe to repeat it.');
  if (e.redrive_state) return callout('good', `It was ${e.redrive_state}.`);
  return dispositions[e.disposition] && callout(hadNoEffect(e) ? '' : 'warn', e.disposition.replaceAll('_', ' '), dispositions[e.disposition]);
}

function one(e) {
  return [pageHead(`${e.concern}@${e.offset}`, e.reason, actions([e])), explain(e),
    facts(['When', full(e.time_ms)],
      e.txn_id && ['Transaction', ident(e.txn_id, { short: true, href: `#/transactions/${e.txn_id}` })],
      e.function && ['Function', e.function],
      ['Read at', `${e.source_topic}[${e.source_partition}]@${e.source_offset}`],
      e.key && ['Key', e.key]),
    card('Record', {}, tree(e.record))];
}
