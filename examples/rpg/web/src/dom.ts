/** byId returns an element of index.html. */
export function byId<T extends HTMLElement = HTMLElement>(id: string): T {
  return document.getElementById(id) as T;
}

/** element creates an element. Strings become text nodes, so names from other users cannot inject markup. */
export function element(tag: string, className: string, ...children: (Node | string)[]): HTMLElement {
  const e = document.createElement(tag);
  e.className = className;
  e.append(...children);
  return e;
}

export function button(label: string, className: string, onClick: () => void): HTMLButtonElement {
  const b = element("button", className, label) as HTMLButtonElement;
  b.type = "button";
  b.onclick = onClick;
  return b;
}

export function onSubmit(id: string, action: () => void): void {
  byId<HTMLFormElement>(id).onsubmit = (event) => {
    event.preventDefault();
    action();
  };
}

/**
 * keyed returns a function that shows rows as the children of an element. A row that has not changed keeps its
 * element, and with it the focus and the state of its buttons. It has changed if `identify` returns something else.
 */
export function keyed<Row>(parent: HTMLElement, render: (row: Row) => HTMLElement, identify = (row: Row): unknown => row): (rows: readonly Row[]) => void {
  let cache = new Map<unknown, HTMLElement>();
  return (rows) => {
    cache = new Map(rows.map((row) => [identify(row), cache.get(identify(row)) ?? render(row)]));
    const wanted = [...cache.values()];
    [...parent.children].filter((child) => !wanted.includes(child as HTMLElement)).forEach((child) => child.remove());
    wanted.forEach((child, i) => child === parent.children[i] || parent.insertBefore(child, parent.children[i] ?? null));
  };
}
