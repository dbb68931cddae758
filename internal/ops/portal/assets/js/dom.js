// DOM helpers. Strings always become text nodes and are never parsed as markup.

export function h(tag, props, ...children) {
  return fill(document.createElement(tag), props, children);
}

export function s(tag, props, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), props, children);
}

function fill(el, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith('on')) el.addEventListener(name.slice(2), value);
    else if (name === 'style') for (const [k, v] of Object.entries(value)) el.style.setProperty(k, v);
    else if (name === 'value' || name === 'checked' || name === 'open' || name === 'indeterminate') el[name] = value;
    else el.setAttribute(name, value === true ? '' : String(value));
  }
  append(el, children);
  return el;
}

function append(el, children) {
  for (const c of children.flat(Infinity)) {
    if (c === undefined || c === null || c === false) continue;
    el.append(c instanceof Node ? c : String(c));
  }
}

export function put(el, ...children) {
  el.replaceChildren();
  append(el, children);
  return el;
}

const paths = {
  transactions: ['M4 7h13', 'M13.5 3.5 17 7l-3.5 3.5', 'M20 17H7', 'M10.5 13.5 7 17l3.5 3.5'],
  overview: ['M3 12h4l3-8 4 16 3-8h4'],
  instances: ['M12 3 4 7v10l8 4 8-4V7z', 'M4 7l8 4 8-4', 'M12 11v10'],
  cluster: ['M12 3 3 8l9 5 9-5z', 'M3 12.5l9 5 9-5', 'M3 17l9 5 9-5'],
  storage: ['M4 6c0-4 16-4 16 0s-16 4-16 0', 'M4 6v12c0 4 16 4 16 0V6', 'M4 12c0 4 16 4 16 0'],
  flows: ['M4 6h5c5 0 6 12 11 12', 'M16.5 14.5 20 18l-3.5 3.5', 'M4 18h5c1.6 0 2.8-1.2 3.8-3'],
  warning: ['M12 3 2.5 20h19z', 'M12 10v4.5', 'M12 17.4v.1'],
  platform: ['M4 6h9', 'M17 6h3', 'M15 4v4', 'M4 12h3', 'M11 12h9', 'M9 10v4', 'M4 18h11', 'M19 18h1', 'M17 16v4'],
  messages: ['M4 5h16v12H9.5L5 20.5V17H4z', 'M8 9.5h8', 'M8 12.8h5'],
  search: ['M11 4a7 7 0 1 0 0 14 7 7 0 1 0 0-14', 'M16.2 16.2 21 21'],
  copy: ['M9 9h11v11H9z', 'M5 15H4V4h11v1'],
  plus: ['M12 5v14', 'M5 12h14'],
  edit: ['M4 20l1-4.5L16.5 4 20 7.5 8.5 19z', 'M14 6.5l3.5 3.5'],
  check: ['M4.5 12.5l5 5 10-11'],
  cross: ['M6 6l12 12', 'M18 6 6 18'],
  pause: ['M8 5v14', 'M16 5v14'],
  play: ['M7 4.5v15l12-7.5z'],
  sun: ['M12 8a4 4 0 1 0 0 8 4 4 0 1 0 0-8', 'M12 2.5v2', 'M12 19.5v2', 'M2.5 12h2', 'M19.5 12h2', 'M5.3 5.3l1.4 1.4', 'M17.3 17.3l1.4 1.4', 'M18.7 5.3l-1.4 1.4', 'M6.7 17.3l-1.4 1.4'],
  moon: ['M20 14.5A8.5 8.5 0 0 1 9.5 4a8.5 8.5 0 1 0 10.5 10.5z'],
  system: ['M3 5h18v11H3z', 'M9 20h6', 'M12 16v4'],
  help: ['M12 3a9 9 0 1 0 0 18 9 9 0 1 0 0-18', 'M9.5 9.5a2.5 2.5 0 1 1 3.6 2.3c-.8.4-1.1.9-1.1 1.9', 'M12 16.8v.1'],
  back: ['M14.5 5 8 12l6.5 7'],
  external: ['M14 4h6v6', 'M20 4l-9 9', 'M18 14v6H4V6h6'],
  retry: ['M19.5 9A8 8 0 1 0 20 13.5', 'M20 4v5h-5'],
  clock: ['M12 3a9 9 0 1 0 0 18 9 9 0 1 0 0-18', 'M12 7v5.3l3.3 2'],
  inbox: ['M4 13l3-8h10l3 8v6H4z', 'M4 13h5l1.2 2.5h3.6L15 13h5'],
  key: ['M15 4a5 5 0 1 0 0 10 5 5 0 1 0 0-10', 'M11.4 12.6 4 20', 'M7 17l2.5 2.5'],
};

export function icon(name, size = 16) {
  return s('svg', { viewBox: '0 0 24 24', width: size, height: size, class: 'icon', 'aria-hidden': 'true', focusable: 'false' },
    (paths[name] ?? []).map((d) => s('path', { d })));
}
