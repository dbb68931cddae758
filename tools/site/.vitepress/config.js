// The documentation site: the repository's Markdown files, as they are, built by VitePress. See "make docs".
import path from 'node:path';
import { slug } from 'github-slugger';
import { defineConfig } from 'vitepress';
import { checkAnchors, rewriteLinks } from './links.js';
import { excluded, repository, root, sidebar, sitePath } from './pages.js';

export default defineConfig({
  title: 'Rocketcycle',
  description: 'A platform for Go back ends in which many users want the same data at once.',
  base: `/${path.posix.basename(repository)}/`, // where GitHub Pages serves a repository's site
  srcDir: root,
  srcExclude: excluded,
  outDir: path.join(root, 'build/site'),
  cacheDir: path.join(root, 'build/site-cache'),
  rewrites: sitePath,
  ignoreDeadLinks: [/^https?:\/\/localhost/], // the reader's own server
  head: [['link', { rel: 'icon', href: 'data:,' }]],
  markdown: {
    anchor: { slugify: (heading) => slug(heading) },
    attrs: { disable: true }, // on GitHub, braces are plain text
    config(md) {
      md.core.ruler.push('links', rewriteLinks);
      // Without v-pre, Vue would evaluate {{…}} in a code span.
      md.renderer.rules.code_inline = (tokens, i) => `<code v-pre>${md.utils.escapeHtml(tokens[i].content)}</code>`;
      // A placeholder such as by_<field> would be an element without an end.
      md.renderer.rules.html_inline = (tokens, i) =>
        /^<(img |br|!--)/.test(tokens[i].content) ? tokens[i].content : md.utils.escapeHtml(tokens[i].content);
      const fence = md.renderer.rules.fence;
      md.renderer.rules.fence = (tokens, i, ...rest) =>
        tokens[i].info === 'mermaid'
          ? `<Diagram source="${encodeURIComponent(tokens[i].content)}" />`
          : fence(tokens, i, ...rest);
    },
  },
  buildEnd: checkAnchors,
  themeConfig: {
    sidebar: sidebar(),
    search: { provider: 'local', options: { detailedView: true } },
    outline: [2, 3],
    socialLinks: [{ icon: 'github', link: repository }],
  },
  vite: {
    // The pages lie outside this directory. They must get Vue from here, and nothing from the root's node_modules.
    resolve: { alias: { vue: path.join(root, 'tools/site/node_modules/vue') } },
    ssr: { noExternal: true },
    build: { chunkSizeWarningLimit: 2000 }, // kB; the search index is one chunk, loaded on the first search
  },
});
