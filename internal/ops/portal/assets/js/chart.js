// A line chart of the last minutes.
import { h, s } from './dom.js';
import { keptMs } from './traffic.js';

// ceiling rounds up to a number that suits the top of an axis.
function ceiling(n) {
  const power = 10 ** Math.floor(Math.log10(n));
  return power * [1, 2, 4, 6, 8, 10].find((step) => step * power >= n);
}

// chart draws the lines { name, tone, value(point) } through points, which have their time in "at". An undefined value
// leaves a gap. The headline is the latest value of the first line.
export function chart(title, all, format, lines) {
  const end = Date.now();
  const points = all.filter((p) => end - p.at < keptMs);
  const minutes = Math.floor((end - (points[0]?.at ?? end)) / 60_000) + 1;
  const top = ceiling(Math.max(1, ...lines.flatMap((line) => points.map((p) => line.value(p) ?? 0))));
  const latest = (line) => {
    const value = points.length ? line.value(points.at(-1)) : undefined;
    return value === undefined ? '—' : format(value);
  };
  const paths = (line) => {
    const runs = [[]];
    for (const p of points) {
      const value = line.value(p);
      if (value === undefined) runs.push([]);
      else runs.at(-1).push([100 - (100 * (end - p.at)) / (minutes * 60_000), 100 - (100 * value) / top]);
    }
    return s('g', { class: line.tone }, runs.filter((run) => run.length).map((run) => [
      s('path', { class: 'area', d: `M${run[0][0]},100 L${run.join(' ')} V100` }),
      s('path', { class: 'line', d: `M${run[0]} L${run.join(' ')}` })]));
  };
  const legend = lines.map((line, i) => h('span', null, h('i', { class: `dot ${line.tone}` }), line.name, i ? [' ', h('b', null, latest(line))] : null));
  return h('section', { class: 'card chart', 'aria-label': title },
    h('h2', null, title),
    h('div', { class: 'legend' }, h('strong', null, latest(lines[0])), legend),
    h('small', null, format(top)),
    s('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, lines.map(paths)),
    h('footer', null, h('small', null, `${minutes} min ago`), h('small', null, 'now')));
}
