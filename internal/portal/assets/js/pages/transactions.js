// The transactions that hold locks or wait, followed by those that have ended most recently.
import { h, put, icon } from '../dom.js';
import { get, post } from '../api.js';
import { clock, code, duration, plural, full, functionName } from '../format.js';
import { badge, callout, empty, failure, pageHead, select, shortKey, states } from '../ui.js';
import { confirm, dialog } from '../dialog.js';
import { act, portal } from '../session.js';
import { poll } from '../poll.js';
import { VirtualList } from '../vlist.js';

const pageSize = 200;
// waitStates maps each state of an open transaction to the states of its locks and waiting visits.
const waitStates = { running: ['prepared'], waiting: ['waiting', 'restarting'], delayed: ['delayed'], sleeping: ['sleeping'], awaiting: ['awaiting'], calling: ['calling'], stuck: ['stuck'] };
const endStates = ['committed', 'aborted'];
const titles = { running: 'Running', waiting: 'Waiting', delayed: 'Delayed', sleeping: 'Sleeping', awaiting: 'Awaiting', calling: 'Calling', stuck: 'Stuck', committed: 'Committed', aborted: 'Aborted' };
const ages = [['', 'Any age'], ['o1000', 'Older than 1 s'], ['o10000', 'Older than 10 s'], ['o60000', 'Older than 1 min'], ['o600000', 'Older than 10 min'], ['n60000', 'In the last minute'], ['n600000', 'In the last 10 min']];
const live = { on: true, selected: '' }; // preserved while a transaction is open

export function transactions(root, r) {
  const filter = { states: r.query.getAll('state'), concern: r.query.get('concern') ?? '', key: r.query.get('key') ?? '', age: r.query.get('age') ?? '', error: r.query.get('error') ?? '' };
  let failed = null, known = false;

  const list = new VirtualList({
    name: 'txn', height: 40, label: 'Transactions', id: (t) => t.txn_id, render: cells, class: 'txns',
    head: [{ text: 'State' }, { text: 'Function or command' }, { text: 'Instances' }, { text: 'Transaction', class: 'wide-only' }, { text: 'Took', class: 'num' }, { text: 'Submitted', class: 'num' }],
    open: (t) => { location.hash = `#/transactions/${t.txn_id}`; },
    chosen: (t) => { live.selected = t.txn_id; },
    empty: () => (failed ? failure(failed, refresh) : !known ? h('div', { class: 'loading' }, Array.from({ length: 8 }, () => h('div', { class: 'skeleton' })))
      : isFiltered() ? empty('search', 'Nothing matches', 'No transaction matches the filter.', h('button', { type: 'button', onclick: clear }, 'Clear the filter'), h('button', { type: 'button', onclick: past }, 'Search the history'))
        : empty('inbox', 'No transactions yet', 'New transactions appear here when they wait or end.')),
  });
  list.selected = live.selected;

  const tabs = h('div', { class: 'pills', role: 'group', 'aria-label': 'State' });
  const status = h('span', { class: 'muted small', role: 'status' });
  const toggle = h('button', { type: 'button', onclick: flip, title: 'Space' });
  const stuck = act('Retry stuck sagas…', 'operator', retryMany, { icon: icon('retry') });
  stuck.hidden = true;
  const search = h('input', { type: 'search', 'data-search': true, placeholder: 'Key', 'aria-label': 'Key of an instance', value: filter.key, oninput: debounce((e) => change('key', e.target.value.trim())), onkeydown: (e) => { if (e.key === 'Enter') past(); } });
  const errorBox = h('input', { type: 'search', placeholder: 'Words in the error', 'aria-label': 'Words in the error', value: filter.error, oninput: debounce((e) => change('error', e.target.value.trim())) });

  put(root, pageHead('Transactions', status, toggle, stuck, act('Cancel many…', 'operator', cancelMany)),
    h('div', { class: 'filters' }, tabs), h('div', { class: 'filters' },
      h('div', { class: 'searchbox' }, icon('search', 15), search),
      select('Concern', [['', 'Any Concern'], ...portal.concerns.map((c) => [c, c])], filter.concern, (v) => change('concern', v)),
      select('Age', ages, filter.age, (v) => change('age', v)), errorBox),
    h('div', { class: 'listbox' }, list.el));

  function isFiltered() { return filter.states.length || filter.concern || filter.key || filter.age || filter.error; }
  // past repeats the search in the history.
  function past() { const q = new URLSearchParams(['concern', 'key', 'error'].filter((n) => filter[n]).map((n) => [n, n === 'key' ? search.value.trim() : filter[n]])); if (search.value.trim()) q.set('key', search.value.trim()); location.hash = `#/history?${q}`; }
  function clear() { Object.assign(filter, { states: [], concern: '', key: '', age: '', error: '' }); search.value = errorBox.value = ''; location.hash = '#/transactions'; }
  function change(name, value) {
    filter[name] = value;
    const q = new URLSearchParams();
    for (const s of filter.states) q.append('state', s);
    for (const n of ['concern', 'key', 'age', 'error']) if (filter[n]) q.set(n, filter[n]);
    history.replaceState(null, '', `#/transactions${q.size ? `?${q}` : ''}`);
    refresh();
  }
  function refresh() {
    known = false; failed = null;
    drawTabs();
    list.scroller.scrollTop = 0;
    turn.now();
  }
  function flip() { live.on = !live.on; drawToggle(); if (live.on) turn.now(); }
  function drawToggle() { put(toggle, icon(live.on ? 'pause' : 'play'), live.on ? 'Live' : 'Stopped'); toggle.setAttribute('aria-pressed', String(live.on)); toggle.className = live.on ? 'live' : ''; }
  drawToggle();

  function drawTabs() {
    const tab = (text, chosen) => h('button', { type: 'button', 'aria-pressed': String(chosen.length ? filter.states.includes(chosen[0]) : !filter.states.length), class: 'pill', onclick: () => change('states', chosen) }, text);
    put(tabs, tab('All', []), states.map((s) => tab(titles[s], [s])));
  }
  drawTabs();

  const turn = poll(3000, async (signal) => {
    if (known && (!live.on || !list.top)) return; // do not move the rows while they are being read
    // The open transactions are listed even if the database, which has the ended ones, is down.
    const parts = await Promise.allSettled([openTransactions(filter, signal), endedTransactions(filter, signal)]);
    signal.throwIfAborted();
    const [open, ended] = parts.map((p) => p.value ?? { rows: [] });
    const over = new Set(ended.rows.map((t) => t.txn_id)); // locks are released after the outcome is known
    const rows = [...open.rows.filter((t) => !over.has(t.txn_id)), ...ended.rows];
    failed = parts.find((p) => p.reason)?.reason; known = true;
    put(status, failed ? failed.message : [`${plural(rows.length, 'transaction')}${isFiltered() ? ' match' : ''}`, open.more ? ' · more are open' : '',
      ended.more ? [' · older ones are in the ', h('a', { href: '#/history' }, 'history')] : '']);
    stuck.hidden = !rows.some((t) => t.state === 'stuck');
    list.set(rows.length, new Map(rows.entries()));
  });

  // many previews and then cancels or retries all transactions that match the filter.
  function many({ path, states, title, action, tone, text, never, counted, done: said }) {
    const chosen = filter.states.flatMap((s) => states[s] ?? []);
    const wrong = filter.states.length && !chosen.length ? never
      : filter.age.startsWith('n') ? 'Bulk actions support only "older than" filters. Choose another age.' : null;
    if (wrong) { dialog(title, callout('warn', 'Not possible with this filter', wrong)); return; }
    const what = { states: chosen, concern: filter.concern, key: filter.key, older_than_ms: filter.age.startsWith('o') ? filter.age.slice(1) : '0', error: filter.error };
    const found = h('div', null, 'Looking…');
    confirm({
      title, action, tone, body: found, text: text(describe(what)),
      run: async (reason) => {
        const res = await post(path, { filter: what, all: true, reason });
        turn.now();
        const n = res.items.filter((i) => counted.includes(i.state)).length;
        return `${plural(n, 'transaction')} ${said}${res.more ? '; there are more' : ''}`;
      },
    });
    post(path, { filter: what, dry_run: true }).then((res) => {
      const ids = [...new Set(res.items.map((i) => i.txn_id))];
      put(found, ids.length ? callout('warn', `${plural(ids.length, 'transaction')}${res.more ? ' and more' : ''}`, h('ul', { class: 'ids mono' }, ids.slice(0, 8).map((id) => h('li', null, id)), ids.length > 8 ? h('li', null, `and ${ids.length - 8} more`) : null))
        : callout('', 'No transactions match'));
    }).catch((err) => put(found, callout('bad', 'The preview failed', err.message)));
  }
  function cancelMany() {
    many({
      path: '/v1/platform/transactions:cancel', states: { ...waitStates, calling: [], stuck: [] },
      title: 'Cancel transactions', action: 'Cancel them', tone: 'danger', text: (which) => `Cancels every transaction that holds a lock or is waiting${which}. A transaction that commits first stays committed. Scheduled calls are left alone.`,
      never: 'Ended and stuck transactions cannot be cancelled. Choose Running, Waiting, Delayed, Sleeping, Awaiting or All.', counted: ['STATE_ABORTED'], done: 'cancelled',
    });
  }
  function retryMany() {
    many({
      path: '/v1/platform/transactions:retry', states: { stuck: ['stuck'] },
      title: 'Retry stuck sagas', action: 'Try again', tone: 'primary', text: (which) => `Retries every stuck saga${which}. The failed compensation or replay runs again, and the saga continues. Fix the cause first.`,
      never: 'Only stuck sagas can be retried. Choose Stuck or All.', counted: ['STATE_ABORTED', 'STATE_COMMITTED', 'STATE_DELAYED', 'STATE_SLEEPING', 'STATE_AWAITING', 'STATE_RUNNING'], done: 'resumed',
    });
  }
  function describe(f) { return [f.concern && ` on ${f.concern}`, f.key && ` with key ${f.key}`, f.older_than_ms !== '0' && ` for longer than ${duration(f.older_than_ms)}`].filter(Boolean).join(''); }

  list.scroller.focus({ preventScroll: true });
  return {
    leave() { turn.stop(); list.destroy(); },
    keys: { j: () => list.move(1), k: () => list.move(-1), Enter: () => list.openChosen(), r: refresh, ' ': flip, Escape: () => { if (isFiltered()) clear(); } },
  };
}

// limits returns the bounds in ms that an age filter sets. A bound that is not set is 0.
const limits = (age) => ({ older: age.startsWith('o') ? Number(age.slice(1)) : 0, newer: age.startsWith('n') ? Number(age.slice(1)) : 0 });

// openTransactions returns a row for each transaction that has a matching lock or waiting visit.
async function openTransactions(filter, signal) {
  const wanted = filter.states.flatMap((s) => waitStates[s] ?? []), { older, newer } = limits(filter.age);
  if (filter.states.length && !wanted.length) return { rows: [] };
  const res = await get('/v1/platform/transactions', { states: wanted, concern: filter.concern, key: filter.key, error: filter.error, older_than_ms: older, page_size: 1000 }, { signal });
  const rows = new Map();
  for (const w of res.transactions.filter((w) => !newer || Date.now() - w.submitted_ms <= newer)) {
    const t = rows.get(w.txn_id) ?? { txn_id: w.txn_id, state: 'running', submitted_ms: w.submitted_ms, attempts: w.attempt, steps: [] };
    const state = Object.keys(waitStates).find((s) => waitStates[s].includes(w.state));
    if (states.indexOf(state) > states.indexOf(t.state)) t.state = state;
    t.function ||= w.function;
    if (w.cause || w.reason) t.error = { code: '', message: w.cause || w.reason };
    if (w.key) t.steps.push({ concern: w.concern, key: w.key, command: '' });
    rows.set(w.txn_id, t);
  }
  return { rows: [...rows.values()], more: res.next_page_token };
}

// endedTransactions returns the newest matches in the history.
async function endedTransactions(filter, signal) {
  const wanted = endStates.filter((s) => !filter.states.length || filter.states.includes(s)), { older, newer } = limits(filter.age);
  if (!wanted.length) return { rows: [] };
  const res = await get('/v1/platform/transactions:search', {
    states: wanted, concern: filter.concern, key: filter.key, error: filter.error, since_ms: newer && Date.now() - newer, until_ms: older && Date.now() - older, page_size: pageSize,
  }, { signal });
  return { rows: res.transactions, more: res.next_page_token };
}

function cells(t) {
  const commands = squeeze(t.steps.map((s) => s.command).filter(Boolean));
  const concerns = new Map();
  for (const s of t.steps) concerns.set(s.concern, (concerns.get(s.concern) ?? new Set()).add(s.key));
  return [
    h('div', { role: 'cell' }, badge(t.state)),
    h('div', { role: 'cell', class: 'commands' }, h('span', { title: t.function ? `${t.function}: ${commands}` : null }, functionName(t.function) || commands || '…'), t.saga ? h('span', { class: 'chip' }, 'saga') : null, t.attempts > 1 ? h('span', { class: 'chip', title: `${t.attempts} attempts` }, `×${t.attempts}`) : null,
      t.original_txn_id ? h('span', { class: 'chip', title: `Repeated the idempotency key of ${t.original_txn_id} and had no effect of its own` }, 'repeat') : null,
      t.error ? h('span', { class: 'err', title: [code(t.error), t.error.message].filter(Boolean).join(': ') }, t.error.message) : null),
    h('div', { role: 'cell', class: 'keys', title: [...concerns].map(([c, keys]) => `${c} ${[...keys].join(', ')}`).join('; ') },
      [...concerns].map(([c, keys]) => h('span', { class: 'inst' }, h('small', null, c), h('span', { class: 'mono' }, [...keys].map(shortKey).join(' '))))),
    h('div', { role: 'cell', class: 'mono muted wide-only' }, h('span', { class: 'id', title: t.txn_id }, h('bdi', null, t.txn_id))),
    h('div', { role: 'cell', class: 'num mono' }, Number(t.ended_ms) ? duration(t.ended_ms - t.submitted_ms) : h('span', { class: 'muted' }, icon('clock', 12))),
    h('div', { role: 'cell', class: 'num muted mono', title: full(t.submitted_ms) }, clock(t.submitted_ms)),
  ];
}

function squeeze(list) {
  const out = [];
  for (const c of list) if (out.at(-1)?.[0] === c) out.at(-1)[1]++; else out.push([c, 1]);
  return out.map(([c, n]) => (n > 1 ? `${c} ×${n}` : c)).join(' · ');
}

function debounce(run) {
  let timer;
  return (e) => { clearTimeout(timer); timer = setTimeout(() => run(e), 250); };
}
