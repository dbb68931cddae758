// Records of all topics, decoded, as they are written.
import { inFull, shortKey } from '../keys.js';
import { h, put } from '../dom.js';
import { stream } from '../api.js';
import { clock, full, now, num } from '../format.js';
import { callout, card, copyButton, empty, facts, ident, instanceLink, pageHead, table, td, tree } from '../ui.js';
import { dialog } from '../dialog.js';
import { anyOf, choice, filters, live, liveButton, row, searchBox } from '../list.js';
import { pageSignal } from '../poll.js';
import { allConcerns } from '../session.js';
import { tones } from './transaction.js';

const periods = [['', 'Last minute'], ['0', 'From now on'], ['600000', 'Last 10 min'], ['3600000', 'Last hour'], ['all', 'Everything']];
const maxKept = 5000;
const pageSize = 100;

export function messages(r) {
  const { kind, concern, key, txn, since = 60_000 } = r.query;
  const query = { kinds: kind, concern, key: inFull(key, concern), txn_id: inFull(txn), details: true, bookkeeping: true, since_ms: since === 'all' ? 1 : now() - since };
  const signal = pageSignal();
  const notice = h('div');
  const list = h('div', null, empty('messages', 'No records yet', 'Records appear here as they are committed.'));
  let records = [], received = 0, drawn = 0, shown = pageSize;

  // One partition's old records can arrive after another's new ones.
  const keepNewest = () => { records = records.sort((a, b) => b.time_ms - a.time_ms || b.number - a.number).slice(0, maxKept); };
  function each(record) {
    records.push({ ...record, number: ++received }); // several records can share an offset
    query.since_ms = Number(record.time_ms) + 1; // where to resume
    if (records.length > 2 * maxKept) keepNewest();
  }
  function draw() {
    keepNewest();
    drawn = received;
    const more = h('button', { type: 'button', class: 'small', onclick: () => { shown += pageSize; draw(); } }, 'Show more');
    put(list, card(null, { flush: true }, table('Records', ['Time', 'What', 'Key', 'Topic', 'Summary'], records.slice(0, shown).map(line))),
      h('div', { class: 'pager' }, `The newest ${num(Math.min(shown, records.length))} of ${num(received)}`, records.length > shown ? more : null));
  }
  async function follow() {
    put(notice);
    try {
      await stream('/v1/platform/records:watch', query, { signal, each });
    } catch (err) {
      put(notice, callout('bad', 'Cannot read the log', err.message));
      if (signal.aborted || (err.status && err.status !== 503)) return;
    }
    setTimeout(follow, 2000);
  }
  const timer = setInterval(() => { if ((live || !drawn) && drawn < received) draw(); }, 1000);
  signal.addEventListener('abort', () => clearInterval(timer));
  follow();
  return [pageHead('Messages', 'The records in Kafka, as they are written.', liveButton()),
    filters(r, searchBox(r, 'key', 'Key'), searchBox(r, 'txn', 'Transaction ID'), choice(r, 'kind', 'Topic', anyOf('topic', Object.keys(tones))),
      choice(r, 'concern', 'Concern', anyOf('Concern', allConcerns())), choice(r, 'since', 'Since', periods)),
    notice, list];
}

function line(e) {
  const place = `${e.kind} ${e.concern || 'platform'}[${e.partition}]@${e.offset}`;
  const open = () => dialog([place, copyButton(JSON.stringify(e, null, 2), 'Copy as JSON')], [
    facts(['Topic', e.topic], ['Time', full(e.time_ms)],
      e.txn_id && ['Transaction', ident(e.txn_id, { short: true, href: `#/transactions/${e.txn_id}` })],
      e.key && e.concern && ['Key', instanceLink(e.concern, e.key, { short: true })]),
    h('p', { class: 'hint' }, e.text), tree(e.record)], { wide: true });
  return row(`record ${e.number}`, [
    td(clock(e.time_ms), 'mono muted'), td([h('i', { class: `dot ${tones[e.kind]}` }), e.what], 'nowrap'), td(shortKey(e.concern, e.key), 'mono nowrap'),
    td(place, 'mono nowrap wide-only'), td(e.text, 'muted clip wide-only')], open);
}
