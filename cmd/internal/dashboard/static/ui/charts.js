// @ts-nocheck
// The traffic charts of the cluster, or of one route, backend or node.

import { h, keep } from './dom.js';
import * as format from './format.js';
import { segments, url } from './parts.js';
import { legendKey, Plot, PlotGroup } from './plot.js';
import { feeds, query } from '../live.js';
import { parameter, setParameters, withParameters } from '../router.js';

const ranges = { '5m': 300, '15m': 900, '1h': 3600, '24h': 86400 };
const noZoom = { from: '', to: '' };

// A panel's first series is filled.
const panels = [
  {
    title: 'Requests',
    unit: 'per second',
    headline: r => format.rate(r?.requests),
    format: format.rate,
    series: [
      { label: 'All', color: 'accent', value: r => r.requests },
      { label: '4xx', color: 'muted', value: r => r.refused },
    ],
  },
  {
    title: 'Errors',
    unit: r => (r?.errors ? `${format.rate(r.errors)} per second` : 'of requests'),
    format: format.rate,
    headline: r => format.percent(format.errorRatio(r)),
    series: [{ label: 'Failed/s', color: 'bad', value: r => r.errors }],
  },
  {
    title: 'Latency',
    unit: 'p95',
    headline: r => format.latency(r?.p95_ms),
    format: format.latency,
    series: [
      { label: 'p50', color: 'teal', value: r => r.p50_ms },
      { label: 'p95', color: 'accent', value: r => r.p95_ms },
      { label: 'p99', color: 'muted', value: r => r.p99_ms },
    ],
  },
];

const cachePanel = {
  title: 'Cache',
  unit: 'hit ratio',
  headline: r => format.percent(format.hitRatio(r)),
  format: format.rate,
  series: [
    { label: 'Hits/s', color: 'teal', value: r => r.cache_hits },
    { label: 'Misses/s', color: 'muted', value: r => r.cache_misses },
  ],
};

// zoom returns the URL's zoom range in Unix seconds, or null if it is unset or invalid.
function zoom() {
  const [from, to] = ['from', 'to'].map(name => (/^\d{1,10}$/.test(parameter(name)) ? Number(parameter(name)) : NaN));
  return from < to && to - from <= ranges['24h'] ? { from, to } : null;
}

const setZoom = range => setParameters(range ? { from: Math.floor(range.from), to: Math.ceil(range.to) } : noZoom);

// timelineOf returns the steps of the zoom range, or else of the last seconds. A step without a point has no rates.
function timelineOf({ points, step_seconds: step, now }, seconds) {
  const byTime = new Map(points.map(p => [p.time, p.rates])),
    latest = now - (now % step),
    { from, to } = zoom() ?? { from: latest - seconds, to: latest },
    first = Math.floor(from / step);
  const times = Array.from({ length: Math.ceil(to / step) - first + 1 }, (_, i) => (first + i) * step);
  return { times, rates: times.map(time => byTime.get(time)) };
}

const applyMarker = ({ revision, created }) => ({
  time: Date.parse(created) / 1000,
  label: `config #${revision}`,
  description: `Revision ${revision} applied`,
});

const deployMarker = ({ service, kind, result, ended }) => ({
  time: Date.parse(ended) / 1000,
  label: result === 'deployed' && kind !== 'rollback' ? 'deploy' : 'rollback',
  description: `Service ${service} ${result.replace('_', ' ')}`,
});

// markersOf returns the applies and deploys during a timeline, including its last step, newest first.
const markersOf = ({ times }) =>
  [...(feeds.revisions?.revisions ?? []).map(applyMarker), ...(feeds.revisions?.deploys ?? []).map(deployMarker)]
    .filter(m => m.time >= times[0] && m.time < times.at(-1) + (times[1] - times[0]))
    .sort((a, b) => b.time - a.time);

// traffic returns the charts for a subject such as {route: name}, and their range selector.
export function traffic(subject, signal) {
  const group = new PlotGroup(setZoom);
  const charts = [...panels, cachePanel].map(panel => ({ panel, plot: new Plot(group, signal) }));
  const history = query(signal, 2000);
  let automatic, shown, cached;
  const range = () => (Object.hasOwn(ranges, parameter('range')) ? parameter('range') : (automatic ?? '1h'));
  return {
    selector: () => [
      zoom() && h('button.button', { onclick: () => setZoom(null) }, 'Reset zoom'),
      segments(
        'Time range',
        Object.keys(ranges).map(r => [r, withParameters({ range: r, ...noZoom }), r === range()]),
      ),
    ],

    render(current) {
      const { value, error } = history(url('api/history', { ...subject, ...(range() === '24h' && { day: '' }) }));
      // A cluster that has just started would show an almost empty hour.
      if (value)
        automatic ??= ['5m', '15m'].find(r => value.now - (value.points[0]?.time ?? value.now) < ranges[r]) ?? '1h';
      if (value) shown = timelineOf(value, ranges[range()]);
      const markers = shown && markersOf(shown);
      // Zooming does not add or remove a chart.
      if (!zoom() || cached === undefined) cached = subject.route && shown?.rates.some(r => format.hitRatio(r) != null);
      return h(
        cached ? 'div.charts.four' : 'div.charts',
        { id: 'charts' },
        charts.slice(0, cached ? 4 : 3).map(({ panel, plot }) => {
          const { title, unit, headline, series } = panel;
          if (shown)
            plot.show({
              title,
              times: shown.times,
              series: series.map(s => ({ ...s, values: shown.rates.map(r => (r && s.value(r)) ?? null) })),
              markers,
              formatValue: panel.format,
            });
          const notice = error ? 'History is unavailable' : shown?.rates.every(r => !r) && 'No data in this range';
          return h(
            'section.card.chart',
            { 'aria-label': title },
            h('div.chart-header', h('h2', title), h('div.legend', series.map(legendKey))),
            h(
              'p.figure',
              h('b', headline(current)),
              headline(current) !== format.missing && h('span.dim', unit.call ? unit(current) : unit),
            ),
            keep(plot.element),
            notice && h('p.notice', notice),
          );
        }),
      );
    },
  };
}
