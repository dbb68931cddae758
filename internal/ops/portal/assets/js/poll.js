// Sections of a page that load and refresh their own data, so that a slow or failed request affects only one of them.
import { h, put } from './dom.js';
import { clock } from './format.js';
import { callout, failure, loading } from './ui.js';

// After patienceMs without a response, what a page shows no longer counts as current.
export const patienceMs = 10_000;

let page = new AbortController();

// leave stops all requests and timers of the current page.
export function leave() {
  page.abort();
  page = new AbortController();
}
export const pageSignal = () => page.signal;

// refresh reloads all sections now.
export const refresh = () => dispatchEvent(new Event('refresh'));

// redraw replaces the content of el, but keeps its tables scrolled, and the focus on the same link or row.
export function redraw(el, content) {
  const scrolled = [...el.querySelectorAll('.scrollx')].map((table) => table.scrollLeft);
  const twins = (of) => [...el.querySelectorAll(of.tagName)].filter((other) => other.isEqualNode(of));
  const focused = document.activeElement;
  const position = twins(focused).indexOf(focused);
  put(el, content);
  el.querySelectorAll('.scrollx').forEach((table, i) => { table.scrollLeft = scrolled[i] ?? 0; });
  twins(focused)[position]?.focus({ preventScroll: true });
}

// section returns an element that shows draw(await load(signal)). It loads again every few seconds, unless the tab is
// hidden or settled(data) is true. If the server fails or hangs, the last content stays, and is marked as stale.
export function section(load, draw, settled = () => false) {
  const notice = h('div');
  const content = h('div', null, loading());
  const left = page.signal;
  let request, timer, data, loadedAt;
  const markStale = (why) => put(notice, callout('warn stale', `As of ${clock(loadedAt).slice(0, 8)}`, why));
  const isStale = () => notice.hasChildNodes();

  async function update() {
    clearTimeout(timer);
    request?.abort();
    request = new AbortController();
    const signal = AbortSignal.any([left, request.signal]);
    const began = Date.now();
    const overdue = setTimeout(() => { if (data && !isStale()) markStale('Still waiting for the server…'); }, patienceMs);
    try {
      const next = await load(signal);
      signal.throwIfAborted();
      put(notice);
      if (JSON.stringify(next) !== JSON.stringify(data)) redraw(content, draw(next));
      data = next;
      loadedAt = Date.now();
    } catch (err) {
      if (signal.aborted) return;
      if (err.status === undefined) console.error(err); // a bug in the page
      if (data && (err.status === 0 || err.status >= 500)) {
        markStale(`Cannot refresh: ${err.message}`);
      } else {
        data = undefined;
        put(notice);
        put(content, failure(err, update));
      }
      if (err.status === 400 || err.status === 403) return;
    } finally {
      clearTimeout(overdue);
    }
    wait(Math.max(3000, Date.now() - began)); // a slow server gets time for its real work
  }
  function wait(ms) {
    if (left.aborted) return;
    timer = setTimeout(() => (document.hidden || (data && !isStale() && settled(data)) ? wait(1000) : update()), ms);
  }
  addEventListener('refresh', update, { signal: left });
  update();
  return h('div', null, notice, content);
}
export const once = () => true;

// paged is a section with one page of a list. It calls load(pageToken, signal). The tokens are kept in the address,
// under a name that begins with "page", so that going back returns to the same page.
export function paged(load, draw, settled, name = 'page') {
  const [path, search] = location.hash.split('?');
  const tokens = new URLSearchParams(search).getAll(name);
  function remember() {
    const query = new URLSearchParams(location.hash.split('?')[1]);
    query.delete(name);
    for (const token of tokens) query.append(name, token);
    history.replaceState(null, '', query.size ? `${path}?${query}` : path);
    dispatchEvent(new Event('turned'));
  }
  const button = (text, enabled, turn) => h('button', {
    type: 'button', class: 'small', disabled: !enabled,
    onclick: (e) => { e.target.disabled = true; turn(); remember(); refresh(); },
  }, text);
  const pager = (next) => h('div', { class: 'pager' },
    button('Previous', tokens.length, () => tokens.pop()),
    button('Next', next, () => tokens.push(next)));
  return section((signal) => load(tokens.at(-1), signal),
    (res) => [draw(res), tokens.length || res.next_page_token ? pager(res.next_page_token) : null], settled);
}
