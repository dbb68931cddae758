// Which files are pages, and their order in the navigation.
import fs from 'node:fs';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { globSync } from 'tinyglobby';

export const root = fileURLToPath(new URL('../../..', import.meta.url));
const read = (file) => fs.readFileSync(path.join(root, file), 'utf8');

export const repository = `https://${read('go.mod').match(/^module (.+)/m)[1]}`;

// Every Markdown file outside these directories is a page.
export const excluded = ['build/**', 'internal/**', 'test/**', 'tools/**', '**/node_modules/**', '**/dist/**'];
export const pages = globSync('**/*.md', { cwd: root, ignore: excluded });

// sitePath makes a README the index of its directory.
export const sitePath = (page) => page.replace(/(^|\/)README\.md$/, '$1index.md');

// subpages returns the pages below an index that it links to, such as the notes of docs/design.md. They are in the
// order of their last links, because an index can mention a page before it lists them all.
function subpages(index) {
  const directory = index.replace(/(\/README)?\.md$/, '/');
  const links = [...read(index).matchAll(/\]\(([^)#:]+\.md)/g)].map((m) => path.posix.join(index, '..', m[1]));
  return links.filter((page, i) => page.startsWith(directory) && links.lastIndexOf(page) === i);
}

// sidebar returns the sections of llms.txt. It throws if a page is in none of them.
export function sidebar() {
  const index = read('llms.txt');
  const missing = new Set(pages);
  const item = (text, page) => {
    missing.delete(page);
    return { text, link: `/${sitePath(page)}` };
  };
  const entry = ([, text, page]) => {
    const items = subpages(page)
      .filter((subpage) => !index.includes(`](${subpage})`))
      .map((subpage) => item(read(subpage).match(/^# (.+)/m)[1], subpage));
    return { ...item(text, page), ...(items.length > 0 && { items, collapsed: true }) };
  };
  const sections = index.split(/^## /m).slice(1).map((section, i) => ({
    // In llms.txt, the heading "Optional" has a fixed meaning: a program may skip that section.
    text: section.split('\n')[0].replace(/^Optional$/, 'About the project'),
    collapsed: i > 0,
    items: [...section.matchAll(/^- \[(.+?)\]\((.+?)\)/gm)].map(entry),
  }));
  const home = item('Overview', 'README.md');
  if (missing.size > 0) {
    throw new Error(`the navigation lacks ${[...missing].join(', ')}; add each page to llms.txt`);
  }
  return [home, ...sections];
}
