// Modal dialogs, including the confirmation that asks for an audit reason.
import { h, put, icon } from './dom.js';
import { callout, field, lastingToast, toast } from './ui.js';
import { atMostOnce } from './outcome.js';
import { refresh } from './poll.js';

let opened = null;
export const isOpen = () => opened?.open ?? false;

// close removes the dialog at once. The browser fires the close event only with its next frame, and by then another
// dialog may be open. The browser itself returns the focus to where it was.
export function close() {
  opened?.close();
  opened?.remove();
  opened = null;
}

export function dialog(title, body, { wide } = {}) {
  close();
  // A stray click on the backdrop must not discard a form.
  const onclick = (e) => { if (e.target === el && !el.querySelector('.form')) el.close(); };
  const onclose = () => { if (opened === el) close(); };
  const el = h('dialog', { class: wide ? 'wide' : '', 'aria-labelledby': 'dialog-title', onclose, onclick },
    h('div', { class: 'dialog' }, h('header', null, h('h2', { id: 'dialog-title' }, title), h('button', { type: 'button', class: 'ghost tiny', 'aria-label': 'Close', onclick: () => el.close() }, icon('cross', 16))),
      h('div', { class: 'content' }, body)));
  document.body.append(el);
  opened = el;
  el.showModal();
  return el;
}

// confirm asks for confirmation. run receives the reason and returns a success message. The dialog
// stays open while run is pending, and shows its error if it fails. preview returns the result of a dry run.
// readOnly is for an action that is harmless to repeat.
export function confirm({ title, text, action, tone = 'primary', body, wide, preview, readOnly, run }) {
  const attempt = readOnly ? run : atMostOnce(run);
  const plan = preview && h('div', null, 'Running a preview…');
  preview?.().then((result) => put(plan, result), (err) => put(plan, callout('bad', 'The preview failed', err.message)));
  const why = h('input', { type: 'text', id: 'reason', autocomplete: 'off', maxlength: '1000', placeholder: 'Recorded in the audit log' });
  const problem = h('div', { class: 'problem', role: 'alert' });
  const go = h('button', { type: 'submit', class: tone }, action);
  const form = h('form', {
    method: 'dialog', onsubmit: async (e) => {
      e.preventDefault();
      if (go.disabled) return;
      if (!why.value.trim()) { put(problem, 'Enter a reason for the audit log.'); why.focus(); return; }
      go.disabled = true;
      go.setAttribute('aria-busy', 'true');
      put(problem);
      try {
        const said = await attempt(why.value.trim());
        el.close();
        if (said) toast(said, 'good');
      } catch (err) {
        put(problem, err.message);
        if (!el.open) lastingToast(`${title}: ${err.message}`); // the user has left the dialog meanwhile
      }
      go.disabled = false;
      go.removeAttribute('aria-busy');
      refresh(); // even a failed action may have had effects
    },
  }, text ? h('p', null, text) : null, body, plan, h('div', { class: 'decide' }, field('Reason', why), problem,
    h('footer', null, h('button', { type: 'button', onclick: () => el.close() }, 'Back'), go)));
  const el = dialog(title, form, { wide });
  (form.querySelector('.form :is(input, select, textarea)') ?? why).focus();
  return el;
}
