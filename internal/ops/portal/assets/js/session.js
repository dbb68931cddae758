// The current user and role. This only controls the display; the server enforces roles.
import { get } from './api.js';
import { setClock } from './format.js';
import { h } from './dom.js';

const order = ['viewer', 'submitter', 'operator', 'admin'];
export let portal = null;

export async function load() {
  portal = await get('/v1/portal');
  setClock(portal.now_ms);
  return portal;
}
export const allConcerns = () => [...portal.concerns, ...portal.internal_concerns];
const may = (role) => !portal?.role || order.indexOf(portal.role) >= order.indexOf(role);

// act returns an action button, which is disabled if the user lacks the role or a reason is given.
export function act(label, role, onclick, { tone = '', icon, small, why } = {}) {
  const allowed = may(role) && !why;
  const b = h('button', {
    type: 'button', class: `${tone}${small ? ' small' : ''}`, 'aria-disabled': allowed ? null : 'true', 'data-role': role,
    title: allowed ? null : why ?? `This needs the role ${role}; yours is ${portal.role}.`,
    onclick: (e) => { e.stopPropagation(); if (allowed) onclick(); },
  }, icon, label);
  return b;
}
