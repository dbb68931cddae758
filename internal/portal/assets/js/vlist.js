// A virtual list: only the visible rows are in the DOM.
import { h, put } from './dom.js';

const overscan = 8;
const headHeight = 35; // height of the sticky header row

export class VirtualList {
  // options: height of a row, label, render(item, index) → children of a row,
  // open(item), empty() → element, head → children of the header,
  // id(item) → text by which the selection is kept.
  constructor(options) {
    this.o = options;
    this.total = 0;
    this.items = new Map();
    this.rows = new Map();
    this.selected = '';
    this.space = h('div', { class: 'vspace', role: 'presentation' });
    this.blank = h('div', { class: 'vblank' });
    this.scroller = h('div', { class: 'vscroll', tabindex: '0', role: 'rowgroup', onscroll: () => this.later(), onkeydown: (e) => this.key(e) },
      h('div', { class: 'vhead', role: 'row' }, options.head.map((c) => h('div', { role: 'columnheader', class: c.class }, c.text))), this.space, this.blank);
    this.el = h('div', { class: `vlist ${options.class ?? ''}`, role: 'table', 'aria-label': options.label }, this.scroller);
    this.observer = new ResizeObserver(() => this.later());
    this.observer.observe(this.scroller);
  }

  destroy() { this.observer.disconnect(); cancelAnimationFrame(this.frame); }

  get top() { return this.scroller.scrollTop < this.o.height / 2; }
  get seen() { return Math.max(0, this.scroller.clientHeight - headHeight); }
  range() {
    const from = Math.floor(this.scroller.scrollTop / this.o.height);
    return [from, Math.min(this.total, from + Math.ceil(this.seen / this.o.height) + 1)];
  }

  set(total, items) {
    this.total = total;
    this.items = items;
    this.later();
  }

  later() {
    if (this.frame) return;
    this.frame = requestAnimationFrame(() => { this.frame = 0; this.draw(); });
  }

  draw() {
    const { height } = this.o;
    this.space.style.setProperty('height', `${this.total * height}px`);
    this.el.setAttribute('aria-rowcount', String(this.total));
    put(this.blank, this.total === 0 ? this.o.empty() : null);
    let [from, to] = this.range();
    from = Math.max(0, from - overscan);
    to = Math.min(this.total, to + overscan);
    for (const [i, row] of this.rows) {
      if (i < from || i >= to) { row.el.remove(); this.rows.delete(i); }
    }
    for (let i = from; i < to; i++) {
      const item = this.items.get(i);
      const chosen = item !== undefined && this.o.id(item) === this.selected;
      const old = this.rows.get(i);
      if (old && old.item === item && old.chosen === chosen && !this.o.always) continue;
      const el = h('div', {
        class: `vrow${chosen ? ' chosen' : ''}${item === undefined ? ' waiting' : ''} ${item !== undefined ? this.o.rowClass?.(item) ?? '' : ''}`, role: 'row', id: `${this.o.name}-${i}`,
        'aria-rowindex': i + 1, 'aria-selected': chosen ? 'true' : 'false', style: { transform: `translateY(${i * height}px)`, height: `${height}px` },
        onclick: () => { if (item !== undefined) { this.choose(i); this.o.open(item); } },
      }, item === undefined ? h('div', { class: 'skeleton' }) : this.o.render(item, i));
      if (chosen) this.scroller.setAttribute('aria-activedescendant', el.id);
      if (old) old.el.replaceWith(el); else this.space.append(el);
      this.rows.set(i, { el, item, chosen });
    }
  }

  // refresh redraws every row after the underlying data has changed.
  refresh() {
    for (const row of this.rows.values()) row.item = {};
    this.later();
  }

  index() {
    for (const [i, item] of this.items) if (this.o.id(item) === this.selected) return i;
    return -1;
  }

  choose(i) {
    const item = this.items.get(i);
    if (item === undefined) return;
    this.selected = this.o.id(item);
    this.o.chosen?.(item);
    const at = i * this.o.height;
    const { scrollTop } = this.scroller;
    if (at < scrollTop) this.scroller.scrollTop = at;
    else if (at + this.o.height > scrollTop + this.seen) this.scroller.scrollTop = at + this.o.height - this.seen;
    this.later();
  }

  move(by) {
    const i = this.index();
    const [from] = this.range();
    this.choose(Math.max(0, Math.min(this.total - 1, i < 0 ? from : i + by)));
  }

  openChosen() {
    const item = this.items.get(this.index());
    if (item !== undefined) this.o.open(item);
  }

  key(e) {
    const page = Math.max(1, Math.floor(this.seen / this.o.height) - 1);
    const by = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page }[e.key];
    if (by) { e.preventDefault(); this.move(by); }
    if (e.key === 'Home') { e.preventDefault(); this.scroller.scrollTop = 0; this.choose(0); }
  }
}
