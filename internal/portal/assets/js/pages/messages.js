// Records of all topics, decoded, as they are written.
import { h, put, icon } from '../dom.js';
import { stream } from '../api.js';
import { clock, full, now, num, plural } from '../format.js';
import { badge, chip, copyButton, empty, facts, failure, ident, instanceLink, pageHead, select, tree } from '../ui.js';
import { portal } from '../session.js';
import { VirtualList } from '../vlist.js';
import { tones } from './transaction.js';

const kinds = ['process', 'state', 'storage', 'dead-letter', 'response'];
const since = [['', 'From now on'], ['60000', 'The last minute'], ['600000', 'The last 10 min'], ['3600000', 'The last hour'], ['all', 'Everything']];
const most = 5000;

export function messages(root, r) {
  const filter = { kinds: r.query.getAll('kind'), concern: r.query.get('concern') ?? '', key: r.query.get('key') ?? '', txn: r.query.get('txn') ?? '', since: r.query.get('since') ?? '60000' };
  const numbers = new WeakMap();
  let count = 0, records = [], pending = [], controller, running = true, dropped = 0, failed = null, chosen = null, opened = false, timer = 0;
  const detail = h('section', { class: 'detail', 'aria-label': 'Record' });
  const list = new VirtualList({
    name: 'rec', height: 32, label: 'Records', class: 'recs', id: (e) => numbers.get(e), // several records can share an offset
    head: [{ text: 'Time' }, { text: 'Topic' }, { text: 'What' }, { text: 'Key' }, { text: '' }],
    render: (e) => [h('div', { role: 'cell', class: 'mono muted' }, clock(e.time_ms)), h('div', { role: 'cell', class: 'mono place' }, h('i', { class: `dot ${tones[e.kind] ?? ''}`, 'aria-hidden': 'true' }), `${e.kind} ${e.concern || 'platform'}[${e.partition}]@${e.offset}`), h('div', { role: 'cell' }, h('b', null, e.what)), h('div', { role: 'cell', class: 'mono clip' }, e.key), h('div', { role: 'cell', class: 'muted clip' }, e.text)],
    open: (e) => { chosen = e; drawDetail(); }, chosen: (e) => { chosen = e; drawDetail(); },
    empty: () => (failed ? failure(failed, begin) : !opened ? empty('messages', 'Connecting…') : empty('messages', 'No records', 'Records appear here as they are committed.', earlier())),
  });
  const status = h('span', { role: 'status' }, 'Connecting…');
  const toggle = h('button', { type: 'button', onclick: flip, title: 'Space' });
  const change = (name) => (v) => { filter[name] = v; begin(); };
  const input = (name, label, search) => h('input', { type: 'search', placeholder: label, 'aria-label': label, 'data-search': search, value: filter[name], onchange: (e) => change(name)(e.target.value.trim()) });
  const kindBar = h('div', { class: 'pills', role: 'group', 'aria-label': 'Topics' });
  const times = select('Since', since, filter.since, change('since'));
  put(root, pageHead('Messages', status, h('button', { type: 'button', onclick: () => { records = []; dropped = 0; draw(); } }, 'Clear'), toggle),
    h('div', { class: 'filters' }, kindBar), h('div', { class: 'filters' }, times, select('Concern', [['', 'Any Concern'], ...portal.concerns.map((c) => [c, c])], filter.concern, change('concern')),
      h('div', { class: 'searchbox' }, icon('search', 15), input('key', 'Key', true)), input('txn', 'Transaction')),
    h('div', { class: 'split' }, h('div', { class: 'listbox' }, list.el), detail));
  drawKinds(); drawToggle(); drawDetail();

  // earlier offers to show a longer period if the selected period contains no records.
  function earlier() {
    return ['', '60000', '600000'].includes(filter.since) ? h('button', { type: 'button', onclick: () => { times.value = filter.since = '3600000'; begin(); } }, 'Show the last hour') : null;
  }

  function drawKinds() {
    put(kindBar, kinds.map((k) => h('button', { type: 'button', class: 'pill', 'aria-pressed': String(!filter.kinds.length || filter.kinds.includes(k)), onclick: () => {
      const on = filter.kinds.length ? filter.kinds : kinds;
      filter.kinds = on.includes(k) && on.length > 1 ? on.filter((x) => x !== k) : [...on, k];
      if (filter.kinds.length === kinds.length) filter.kinds = [];
      drawKinds(); begin();
    } }, h('i', { class: `dot ${tones[k]}`, 'aria-hidden': 'true' }), k)));
  }
  function drawToggle() { put(toggle, icon(running ? 'pause' : 'play'), running ? 'Live' : 'Stopped'); toggle.className = running ? 'live' : ''; toggle.setAttribute('aria-pressed', String(running)); }
  function flip() { running = !running; drawToggle(); if (running) take(); else draw(); }
  function drawDetail() {
    put(detail, chosen ? [h('header', null, badge(chosen.what, { bad: 'bad', good: 'good', warn: 'warn', accent: 'info' }[tones[chosen.kind]] ?? ''), h('span', { class: 'mono small' }, `${chosen.concern || 'platform'}[${chosen.partition}]@${chosen.offset}`), h('div', { class: 'spring' }), copyButton(JSON.stringify(chosen, null, 2), 'Copy as JSON')),
      facts(['Topic', h('span', { class: 'mono' }, chosen.topic)], ['Time', full(chosen.time_ms)], chosen.txn_id ? ['Transaction', ident(chosen.txn_id, { short: true, href: `#/transactions/${chosen.txn_id}` })] : null, chosen.key && chosen.concern ? ['Key', instanceLink(chosen.concern, chosen.key, { short: true })] : null),
      h('p', null, chosen.text), tree(chosen.record)] : empty('messages', 'Choose a record', 'It is shown here, decoded: payloads, results and instances.'));
  }

  function take() {
    if (!running || !pending.length) return;
    // Sort all records, newest first, because one partition's old records can arrive after another's new ones.
    records = pending.concat(records).sort((a, b) => b.time_ms - a.time_ms || b.offset - a.offset);
    pending = [];
    if (records.length > most) { dropped += records.length - most; records.length = most; }
    draw();
  }
  function draw() {
    const kept = list.top ? 0 : list.scroller.scrollTop;
    const before = list.total;
    list.set(records.length, new Map(records.map((e, i) => [i, e])));
    if (kept && records.length > before) list.scroller.scrollTop = kept + (records.length - before) * 32;
    status.textContent = failed ? failed.message : `${plural(records.length, 'record')}${dropped ? `, ${num(dropped)} older ones dropped` : ''}${pending.length ? ` · ${num(pending.length)} buffered` : ''}`;
  }

  async function begin() {
    controller?.abort();
    const own = controller = new AbortController();
    records = []; pending = []; dropped = 0; failed = null; opened = false;
    draw();
    const from = filter.since === 'all' ? '1' : filter.since ? String(Math.round(now() - Number(filter.since))) : '';
    const query = { concern: filter.concern, key: filter.key, txn_id: filter.txn, kinds: filter.kinds, details: true, bookkeeping: true, since_ms: from };
    const gate = setTimeout(() => { opened = true; draw(); }, 1500);
    let last = 0;
    for (;;) {
      try {
        await stream('/v1/platform/records:watch', query, { signal: own.signal, each: (e) => {
          opened = true; last = Number(e.time_ms);
          numbers.set(e, String(++count));
          pending.push(e);
          if (pending.length > most) { pending.splice(0, pending.length - most); }
        } });
      } catch (err) {
        if (err.name === 'AbortError' || own.signal.aborted) { clearTimeout(gate); return; }
        failed = err; draw();
        if (err.status && err.status !== 503) { clearTimeout(gate); return; }
      }
      await new Promise((done) => { setTimeout(done, 2000); });
      if (own.signal.aborted) return;
      failed = null;
      query.since_ms = String(last ? last + 1 : Math.round(now())); // resume after the last record
    }
  }
  timer = setInterval(take, 250);
  begin();
  return {
    leave() { controller?.abort(); clearInterval(timer); list.destroy(); },
    keys: { j: () => list.move(1), k: () => list.move(-1), ' ': flip, r: begin, Enter: () => list.openChosen(), Escape: () => { chosen = null; list.selected = ''; list.refresh(); drawDetail(); } },
  };
}
