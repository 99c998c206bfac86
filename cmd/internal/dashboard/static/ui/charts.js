// The traffic charts of the cluster, or of one route, backend or node.

import uPlot from '../lib/uPlot.js';
import { h, keep, patch } from './dom.js';
import * as format from './format.js';
import { segments, url } from './parts.js';
import { feeds, query } from '../live.js';
import { parameter, withParameters } from '../router.js';

const ranges = { '5m': 300, '15m': 900, '1h': 3600, '24h': 86400 };
const height = 168;
const font = '11px Inter, system-ui, sans-serif';

// A panel's first series is filled. floor is the smallest top of the axis.
const panels = [
  {
    title: 'Requests',
    unit: 'per second',
    headline: r => format.rate(r?.requests),
    format: format.rate,
    floor: 1,
    series: [
      { label: 'All', color: 'accent', value: r => r.requests },
      { label: '4xx', color: 'muted', dash: [4, 3], value: r => r.refused },
    ],
  },
  {
    title: 'Errors',
    unit: r => (r?.errors ? `${format.rate(r.errors)} per second` : 'of requests'),
    format: format.rate,
    floor: 1,
    headline: r => format.percent(format.errorRatio(r)),
    series: [{ label: 'Failed/s', color: 'bad', value: r => r.errors }],
  },
  {
    title: 'Latency',
    unit: 'p95',
    headline: r => format.latency(r?.p95_ms),
    format: format.latency,
    floor: 1,
    series: [
      { label: 'p50', color: 'teal', value: r => r.p50_ms },
      { label: 'p95', color: 'accent', value: r => r.p95_ms },
      { label: 'p99', color: 'muted', dash: [4, 3], value: r => r.p99_ms },
    ],
  },
];

const cachePanel = {
  title: 'Cache',
  unit: 'hit ratio',
  headline: r => format.percent(format.hitRatio(r)),
  format: format.rate,
  floor: 1,
  series: [
    { label: 'Hits/s', color: 'teal', value: r => r.cache_hits },
    { label: 'Misses/s', color: 'muted', dash: [4, 3], value: r => r.cache_misses },
  ],
};

const color = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

// Chart draws one panel.
class Chart {
  element = h('div.plot', { role: 'img' });
  tooltip = h('div.tooltip', { hidden: true });
  markers = [];

  constructor(panel, signal) {
    this.panel = panel;
    const resize = new ResizeObserver(() => this.draw());
    resize.observe(this.element);
    addEventListener('themechange', () => this.plot?.redraw(), { signal });
    document.fonts.ready.then(() => signal.aborted || this.plot?.redraw(false, true));
    signal.addEventListener('abort', () => {
      resize.disconnect();
      this.plot?.destroy();
    });
  }

  // show displays a timeline. Steps without a point are null, which uPlot draws as gaps.
  show(timeline, markers) {
    if (timeline === this.timeline && markers.length === this.markers.length) return;
    Object.assign(this, { timeline, markers });
    this.data = [timeline.times, ...this.panel.series.map(s => timeline.rates.map(r => (r ? (s.value(r) ?? null) : null)))];
    const peak = Math.max(
      ...this.data
        .slice(1)
        .flat()
        .map(n => n ?? 0),
    );
    this.element.ariaLabel = `${this.panel.title} over time, with a peak of ${this.panel.format(peak)}`;
    this.draw();
  }

  draw() {
    const width = this.element.clientWidth;
    if (!width || !this.data) return;
    this.plot ??= new uPlot(this.options(width), this.data, this.element);
    this.element.append(this.tooltip);
    if (width !== this.plot.width) this.plot.setSize({ width, height });
    this.plot.setData(this.data);
  }

  options(width) {
    const { panel } = this;
    const axis = { stroke: () => color('muted'), font, ticks: { show: false }, gap: 6 };
    return {
      width,
      height,
      padding: [16, 20, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, sync: { key: 'traffic' }, points: { size: 7 } },
      scales: { y: { range: (_, low, high) => [0, Math.max(high * 1.12, panel.floor)] } },
      axes: [
        {
          ...axis,
          size: 26,
          space: 62,
          grid: { show: false },
          incrs: [60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 21600, 43200],
          values: (_, times) => times.map(t => format.minute(t * 1000)),
        },
        {
          ...axis,
          size: 54,
          space: 32,
          grid: { stroke: () => color('line'), width: 1 },
          values: (_, values) => values.map(panel.format),
        },
      ],
      series: [
        {},
        ...panel.series.map((s, i) => ({
          stroke: () => color(s.color),
          width: s.dash ? 1 : 1.6,
          dash: s.dash?.map(n => n * devicePixelRatio),
          fill: i === 0 ? () => `${color(s.color)}1c` : undefined,
          points: { show: false, size: 4, fill: () => color(s.color), filter: isolatedPoints },
        })),
      ],
      hooks: { draw: [plot => this.drawMarkers(plot)], setCursor: [plot => this.showTooltip(plot)] },
    };
  }

  drawMarkers({ ctx, bbox, valToPos }) {
    const scale = devicePixelRatio;
    ctx.save();
    ctx.strokeStyle = ctx.fillStyle = color('muted');
    Object.assign(ctx, {
      lineWidth: scale,
      font: font.replace('11', 10 * scale),
      textAlign: 'center',
      textBaseline: 'bottom',
    });
    ctx.setLineDash([scale, 3 * scale]);
    let labeled = Infinity;
    for (const { time, revision } of this.markers) {
      const x = Math.min(Math.round(valToPos(time, 'x', true)), bbox.left + bbox.width);
      ctx.beginPath();
      ctx.moveTo(x, bbox.top);
      ctx.lineTo(x, bbox.top + bbox.height);
      ctx.stroke();
      if (labeled - x > 26 * scale) ctx.fillText(`#${revision}`, (labeled = x), bbox.top - 2 * scale);
    }
    ctx.restore();
  }

  showTooltip(plot) {
    const { idx, left } = plot.cursor,
      time = this.data[0][idx];
    this.tooltip.hidden = time == null || left < 0;
    if (this.tooltip.hidden) return;
    const near = this.markers.filter(m => Math.abs(plot.valToPos(m.time, 'x') - left) < 8).slice(0, 3);
    patch(
      this.tooltip,
      h('strong', format.clock(time * 1000)),
      this.timeline.rates[idx]
        ? this.panel.series.map((s, i) => h('div', key(s), h('b', this.panel.format(this.data[i + 1][idx]))))
        : h('div', 'No data'),
      near.map(m => h('div.dim', `Revision ${m.revision} applied`)),
    );
    const x = plot.over.offsetLeft + left,
      width = this.tooltip.offsetWidth;
    this.tooltip.style.left = `${x + width + 16 > plot.width ? x - width - 12 : x + 12}px`;
  }
}

// isolatedPoints returns the indexes of values between two gaps, which a line cannot show.
const isolatedPoints = ({ data }, series) =>
  data[series].flatMap((value, i, all) => (value != null && all[i - 1] == null && all[i + 1] == null ? [i] : []));

const key = series => h(`span.key.key-${series.color}`, series.label);

function timelineOf({ points, step_seconds: step, now }, seconds) {
  const byTime = new Map(points.map(p => [p.time, p.rates])),
    end = now - (now % step);
  const times = Array.from({ length: seconds / step + 1 }, (_, i) => end - seconds + i * step);
  return { times, rates: times.map(time => byTime.get(time)) };
}

// traffic returns the charts for a subject such as {route: name}, and their range selector.
export function traffic(subject, signal) {
  const charts = [...panels, cachePanel].map(panel => new Chart(panel, signal));
  const history = query(signal, 2000);
  let automatic,
    shown = {};
  const range = () => (Object.hasOwn(ranges, parameter('range')) ? parameter('range') : (automatic ?? '1h'));
  return {
    selector: () =>
      segments(
        'Time range',
        Object.keys(ranges).map(r => [r, withParameters({ range: r }), r === range()]),
      ),

    render(current) {
      const { value, error } = history(url('api/history', { ...subject, ...(range() === '24h' && { day: '' }) }));
      // A cluster that has just started would show an almost empty hour.
      if (value)
        automatic ??= ['5m', '15m'].find(r => value.now - (value.points[0]?.time ?? value.now) < ranges[r]) ?? '1h';
      if (value && (value !== shown.value || range() !== shown.range))
        shown = { value, range: range(), ...timelineOf(value, ranges[range()]) };
      const markers = (feeds.revisions?.revisions ?? [])
        .map(r => ({ revision: r.revision, time: Date.parse(r.created) / 1000 }))
        .filter(m => m.time >= shown.times?.[0]);
      const cached = subject.route && shown.rates?.some(r => format.hitRatio(r) != null);
      return h(
        cached ? 'div.charts.four' : 'div.charts',
        { id: 'charts' },
        charts.slice(0, cached ? 4 : 3).map(chart => {
          const { title, unit, headline, series } = chart.panel;
          if (shown.value) chart.show(shown, markers);
          const notice = error ? 'History is unavailable' : shown.rates?.every(r => !r) && 'No data in this range';
          return h(
            'section.card.chart',
            { 'aria-label': title },
            h('div.chart-header', h('h2', title), h('div.legend', series.map(key))),
            h(
              'p.figure',
              h('b', headline(current)),
              headline(current) !== format.missing && h('span.dim', unit.call ? unit(current) : unit),
            ),
            keep(chart.element),
            notice && h('p.notice', notice),
          );
        }),
      );
    },
  };
}
