// The pages' links are written for GitHub. This file adapts them to the site, and checks them.
import fs from 'node:fs';
import path from 'node:path';
import { pages, repository, root, sitePath } from './pages.js';

// anchors holds the links to sections, which can be checked only when all pages have been rendered.
const anchors = new Map();

// resolve returns the address of a link in the page "from": another page, or else a file in the repository.
function resolve(from, href) {
  if (URL.canParse(href)) {
    return href;
  }
  const [name, anchor] = decodeURI(href).split('#');
  const target = name ? path.posix.join(from, '..', name) : from;
  const hash = anchor ? `#${anchor}` : '';
  if (pages.includes(target)) {
    if (anchor) {
      anchors.set(`${from}: ${target} has no section ${hash}`, { target, anchor });
    }
    return name ? `/${sitePath(target)}${hash}` : hash;
  }
  const file = fs.statSync(path.join(root, target), { throwIfNoEntry: false });
  if (!file) {
    throw new Error(`${from}: ${target} does not exist`);
  }
  return `${repository}/${file.isDirectory() ? 'tree' : 'blob'}/main/${target}${hash}`;
}

// rewriteLinks is a rule for markdown-it.
export function rewriteLinks({ tokens, env }) {
  if (!env.path) {
    return; // not a page
  }
  const from = path.relative(root, env.realPath ?? env.path);
  for (const token of tokens.flatMap((block) => [block, ...(block.children ?? [])])) {
    if (token.type === 'link_open' && token.attrGet('class') !== 'header-anchor') {
      token.attrSet('href', resolve(from, token.attrGet('href')));
    } else if (token.type.startsWith('html_')) {
      // Vite copies a picture only if its path starts with a dot.
      token.content = token.content.replace(/(<img [^>]*src=")(?!\w+:)/g, '$1./');
    }
  }
}

// checkAnchors throws if a link leads to a section that the built page lacks.
export function checkAnchors({ outDir }) {
  const broken = [...anchors].filter(([, { target, anchor }]) => {
    const html = fs.readFileSync(path.join(outDir, sitePath(target).replace(/\.md$/, '.html')), 'utf8');
    return !html.includes(` id="${anchor}"`);
  });
  if (broken.length > 0) {
    throw new Error(broken.map(([message]) => message).join('\n'));
  }
}
