// The live list of transactions.
import { h, put, icon } from '../dom.js';
import { get, post } from '../api.js';
import { clock, code, duration, num, plural, full, functionName } from '../format.js';
import { badge, callout, empty, failure, field, pageHead, select, shortKey, spark, states } from '../ui.js';
import { confirm, dialog } from '../dialog.js';
import { act, portal } from '../session.js';
import { poll } from '../poll.js';
import { VirtualList } from '../vlist.js';

const pageSize = 100;
const titles = { running: 'Running', waiting: 'Waiting', delayed: 'Delayed', sleeping: 'Sleeping', awaiting: 'Awaiting', calling: 'Calling', stuck: 'Stuck', committed: 'Committed', aborted: 'Aborted' };
const ages = [['', 'Any age'], ['o1000', 'Older than 1 s'], ['o10000', 'Older than 10 s'], ['o60000', 'Older than 1 min'], ['o600000', 'Older than 10 min'], ['n60000', 'In the last minute'], ['n600000', 'In the last 10 min']];
const live = { on: true, selected: '' }; // preserved while a transaction is open

export function transactions(root, r) {
  const filter = { states: r.query.getAll('state'), concern: r.query.get('concern') ?? '', key: r.query.get('key') ?? '', age: r.query.get('age') ?? '', error: r.query.get('error') ?? '' };
  const query = () => ({
    states: filter.states, concern: filter.concern, key: filter.key, error: filter.error,
    [filter.age.startsWith('n') ? 'newer_than_ms' : 'older_than_ms']: filter.age.slice(1),
  });
  let loadedPages = new Map(), total = 0, anchor = '', generation = 0, failed = null, known = false, loading = true;
  const wanted = new Set();

  const list = new VirtualList({
    name: 'txn', height: 40, label: 'Transactions', id: (t) => t.txn_id, render: cells, class: 'txns',
    head: [{ text: 'State' }, { text: 'Function or command' }, { text: 'Instances' }, { text: 'Transaction', class: 'wide-only' }, { text: 'Took', class: 'num' }, { text: 'Submitted', class: 'num' }],
    open: (t) => { location.hash = `#/transactions/${t.txn_id}`; },
    chosen: (t) => { live.selected = t.txn_id; },
    need,
    empty: () => (failed ? failure(failed, refresh) : !known || loading && total === 0 ? h('div', { class: 'loading' }, Array.from({ length: 8 }, () => h('div', { class: 'skeleton' })))
      : isFiltered() ? empty('search', 'Nothing matches', 'No transaction in the last hour matches the filter.', h('button', { type: 'button', onclick: clear }, 'Clear the filter'), h('button', { type: 'button', onclick: past }, 'Search the history'))
        : empty('inbox', 'No transactions yet', 'New transactions appear here as they are submitted.')),
  });
  list.selected = live.selected;

  const tabs = h('div', { class: 'pills', role: 'group', 'aria-label': 'State' });
  const pill = h('button', { type: 'button', class: 'newer', hidden: true, onclick: () => { list.scroller.scrollTop = 0; anchor = ''; turn.now(); } });
  const status = h('span', { class: 'muted small', role: 'status' });
  const toggle = h('button', { type: 'button', onclick: flip, title: 'Space' });
  const stuck = act('Retry stuck sagas…', 'operator', retryMany, { icon: icon('retry') });
  stuck.hidden = true;
  const committed = h('div', { class: 'stat' }), aborted = h('div', { class: 'stat' });
  const search = h('input', { type: 'search', 'data-search': true, placeholder: 'Key or id', 'aria-label': 'Key of an instance, or beginning of an id', value: filter.key, oninput: debounce((e) => change('key', e.target.value.trim())), onkeydown: (e) => { if (e.key === 'Enter') past(); } });
  const errorBox = h('input', { type: 'search', placeholder: 'Error contains', 'aria-label': 'Part of the error', value: filter.error, oninput: debounce((e) => change('error', e.target.value.trim())) });

  put(root, pageHead('Transactions', status, committed, aborted, toggle, stuck, act('Cancel many…', 'operator', cancelMany)),
    h('div', { class: 'filters' }, tabs), h('div', { class: 'filters' },
      h('div', { class: 'searchbox' }, icon('search', 15), search),
      select('Concern', [['', 'Any Concern'], ...portal.concerns.map((c) => [c, c])], filter.concern, (v) => change('concern', v)),
      select('Age', ages, filter.age, (v) => change('age', v)), errorBox),
    h('div', { class: 'listbox' }, pill, list.el));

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
    generation++;
    loadedPages = new Map(); wanted.clear(); anchor = ''; known = false; failed = null;
    list.scroller.scrollTop = 0;
    turn.now();
  }
  function flip() { live.on = !live.on; drawToggle(); if (live.on) turn.now(); }
  function drawToggle() { put(toggle, icon(live.on ? 'pause' : 'play'), live.on ? 'Live' : 'Stopped'); toggle.setAttribute('aria-pressed', String(live.on)); toggle.className = live.on ? 'live' : ''; }
  drawToggle();

  function items() {
    const out = new Map();
    for (const [p, page] of loadedPages) page.forEach((t, i) => out.set(p * pageSize + i, t));
    return out;
  }

  // need loads the missing pages for the rows that are about to be shown.
  function need(from, to) {
    for (let p = Math.floor(from / pageSize); p <= Math.floor(Math.max(from, to - 1) / pageSize); p++) {
      if (loadedPages.has(p) || wanted.has(p) || p * pageSize >= total) continue;
      wanted.add(p);
      const own = generation;
      get('/v1/activity/transactions', { ...query(), page_size: pageSize, skip: p * pageSize, not_after: anchor }).then((res) => {
        if (own !== generation) return;
        loadedPages.set(p, res.transactions);
        list.set(total, items());
      }).catch((err) => { if (own === generation) { failed = err; status.textContent = err.message; } }).finally(() => { if (own === generation) wanted.delete(p); });
    }
  }

  const turn = poll(1500, async (signal) => {
    if (known && !live.on) return;
    const own = generation;
    rates(signal);
    try {
      if (list.top || !anchor) {
        const res = await get('/v1/activity/transactions', { ...query(), page_size: pageSize }, { signal });
        if (own !== generation) return;
        generation++; wanted.clear(); // pending page requests now have stale positions
        loadedPages = new Map([[0, res.transactions]]);
        anchor = res.newest; total = Number(res.total);
        done(res);
        pill.hidden = true;
        list.set(total, items());
      } else {
        // The user has scrolled down: keep the rows in place, and refresh the visible page.
        const [from] = list.range();
        const p = Math.floor(from / pageSize);
        const [newest, page] = await Promise.all([
          get('/v1/activity/transactions', { ...query(), page_size: 1 }, { signal }),
          get('/v1/activity/transactions', { ...query(), page_size: pageSize, skip: p * pageSize, not_after: anchor }, { signal })]);
        if (own !== generation) return;
        total = Number(page.total);
        loadedPages.set(p, page.transactions);
        done(newest);
        const more = Number(newest.total) - total;
        pill.hidden = more <= 0;
        put(pill, `${num(more)} new`, icon('back', 14));
        list.set(total, items());
      }
    } catch (err) {
      if (err.name === 'AbortError') throw err;
      failed = err; known = true;
      status.textContent = err.message;
      if (total === 0) list.set(0, new Map());
    }
  });

  function done(res) {
    failed = null; known = true; loading = res.loading;
    status.textContent = `${plural(res.total, 'transaction')}${isFiltered() ? ' match' : ''} · since ${clock(res.since_ms).slice(0, 5)}${res.loading ? ' · reading the log…' : ''}`;
    stuck.hidden = !Number(res.counts.stuck);
    const all = states.reduce((n, s) => n + Number(res.counts[s] ?? 0), 0);
    put(tabs, tab('All', all, !filter.states.length, () => change('states', [])),
      states.map((s) => tab(titles[s], res.counts[s], filter.states.includes(s), () => change('states', filter.states.includes(s) && filter.states.length === 1 ? [] : [s]), s)));
  }
  function tab(text, n, on, onclick, state) {
    return h('button', { type: 'button', 'aria-pressed': String(Boolean(on)), class: `pill ${state ?? ''}${Number(n) ? '' : ' none'}`, onclick }, text, h('span', { class: 'count' }, num(n ?? 0)));
  }

  async function rates(signal) {
    try {
      const t = await get('/v1/activity/throughput', {}, { signal });
      put(committed, h('small', null, 'committed'), spark(t.committed, { bucketMs: t.bucket_ms, tone: 'good', label: 'committed per second' }));
      put(aborted, h('small', null, 'aborted'), spark(t.aborted, { bucketMs: t.bucket_ms, tone: 'bad', label: 'aborted per second' }));
    } catch { /* the list already displays the error */ }
  }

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
      path: '/v1/platform/transactions:cancel', states: { running: ['prepared'], waiting: ['waiting', 'restarting'], delayed: ['delayed'], sleeping: ['sleeping'], awaiting: ['awaiting'] },
      title: 'Cancel transactions', action: 'Cancel them', tone: 'danger', text: (which) => `Cancels every transaction that holds a lock or is waiting${which}. A transaction that commits first stays committed.`,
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

function cells(t) {
  const commands = squeeze(t.steps.map((s) => s.command));
  const concerns = new Map();
  for (const s of t.steps) concerns.set(s.concern, (concerns.get(s.concern) ?? new Set()).add(s.key));
  return [
    h('div', { role: 'cell' }, badge(t.state)),
    h('div', { role: 'cell', class: 'commands' }, h('span', { title: t.function ? `${t.function}: ${commands}` : null }, functionName(t.function) || commands || '…'), t.saga ? h('span', { class: 'chip' }, 'saga') : null, t.attempts > 1 ? h('span', { class: 'chip', title: `${t.attempts} attempts` }, `×${t.attempts}`) : null,
      t.original_txn_id ? h('span', { class: 'chip', title: `Repeated the idempotency key of ${t.original_txn_id} and had no effect of its own` }, 'repeat') : null,
      t.error ? h('span', { class: 'err', title: `${code(t.error)}: ${t.error.message}` }, t.error.message) : null),
    h('div', { role: 'cell', class: 'keys', title: [...concerns].map(([c, keys]) => `${c} ${[...keys].join(', ')}`).join('; ') },
      [...concerns].map(([c, keys]) => h('span', { class: 'inst' }, h('small', null, c), h('span', { class: 'mono' }, [...keys].map(shortKey).join(' '))))),
    h('div', { role: 'cell', class: 'mono muted wide-only' }, h('span', { class: 'id', title: t.txn_id }, h('bdi', null, t.txn_id))),
    h('div', { role: 'cell', class: 'num mono' }, Number(t.ended_ms) ? duration(t.ended_ms - t.submitted_ms) : t.state === 'unknown' ? '' : h('span', { class: 'muted' }, icon('clock', 12))),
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
