// Line and area charts over time, drawn as SVG and styled by style/pages.css.

import { timeTicks, valueTicks } from './axes.js';
import { h, patch } from './dom.js';
import * as format from './format.js';

/**
 * @typedef {object} Series
 * @property {string} label
 * @property {string} color the suffix of the CSS classes key-* and series-*
 * @property {(number | null)[]} values one per time; null is a gap
 *
 * @typedef {object} Marker
 * @property {number} time
 * @property {string} label shown above the chart
 * @property {string} description shown in the tooltip
 *
 * @typedef {object} Data
 * @property {string} title
 * @property {number[]} times at least two evenly spaced Unix times in seconds
 * @property {Series[]} series the first is filled
 * @property {Marker[]} markers newest first
 * @property {(value: number | null) => string} formatValue
 */

// The edges of the plot area, and other distances, in CSS pixels. The element's height is set by the style sheet.
const left = 56;
const rightMargin = 26;
const top = 16;
const bottom = 142;
const valueTickSpacing = 32;
const timeTickSpacing = 58;
const markerCharacterWidth = 5.5;
const markerLabelGap = 6;
const markerHoverDistance = 8;
const minDragDistance = 6;

/** PlotGroup holds the pointer state of plots that show the same times. Positions are fractions of the time axis. */
export class PlotGroup {
  /** @type {Plot[]} */
  plots = [];
  /** @type {number | null} null if the pointer is outside the plots */
  cursor = null;
  /** @type {number | null} null if no drag is in progress */
  dragStart = null;

  /** @param {(range: {from: number, to: number} | null) => void} onZoom called with null to reset the zoom */
  constructor(onZoom) {
    this.onZoom = onZoom;
  }

  /**
   * @param {number | null} cursor
   * @param {number | null} dragStart
   */
  setPointer(cursor, dragStart) {
    this.cursor = cursor;
    this.dragStart = dragStart;
    for (const plot of this.plots) plot.drawPointer();
  }
}

/** Plot is one chart. It redraws itself when its element is resized. */
export class Plot {
  #graph = h('svg');
  #overlay = h('svg');
  #tooltip = h('div.tooltip', { hidden: true });
  /** @type {HTMLElement} */
  element = h('div.plot', { role: 'img' }, this.#graph, this.#overlay, this.#tooltip);

  #group;
  /** @type {Data | undefined} */
  #data;
  /** @type {Scale | undefined} undefined while there is no data or no room to draw */
  #scale;

  /**
   * @param {PlotGroup} group
   * @param {AbortSignal} signal ends the observation of the element's size
   */
  constructor(group, signal) {
    this.#group = group;
    group.plots.push(this);
    const observer = new ResizeObserver(() => this.#draw());
    observer.observe(this.element);
    signal.addEventListener('abort', () => observer.disconnect());
    this.element.onpointerdown = this.element.onpointermove = this.element.onpointerup = e => this.#handlePointer(e);
    this.element.onpointercancel = () => group.setPointer(null, null);
    // A finger leaves as soon as it is lifted, which would hide the tooltip of a tap.
    this.element.onpointerleave = event => event.pointerType === 'touch' || group.setPointer(null, null);
    this.element.ondblclick = () => group.onZoom(null);
  }

  /** @param {Data} data */
  show(data) {
    this.#data = data;
    this.element.ariaLabel = `${data.title} over time, with a peak of ${data.formatValue(peakOf(data))}`;
    this.#draw();
  }

  #draw() {
    const data = this.#data;
    const right = this.element.clientWidth - rightMargin;
    const scale = (this.#scale = data && right > left ? new Scale(data, right) : undefined);
    patch(this.#graph, data && scale && [axes(data, scale), lines(data, scale), markers(data, scale)]);
    this.drawPointer();
  }

  /** @param {PointerEvent} event */
  #handlePointer(event) {
    const group = this.#group;
    const scale = this.#scale;
    if (!scale) return;
    const cursor = clamp((event.clientX - this.element.getBoundingClientRect().left - left) / scale.width, 0, 1);
    const start = group.dragStart;
    if (event.type === 'pointerdown' && event.button === 0 && !event.ctrlKey) {
      this.element.setPointerCapture(event.pointerId);
      group.setPointer(cursor, cursor);
    } else if (event.type === 'pointerup') {
      group.setPointer(cursor, null);
      if (start !== null && Math.abs(cursor - start) * scale.width >= minDragDistance)
        group.onZoom({ from: scale.timeAt(Math.min(start, cursor)), to: scale.timeAt(Math.max(start, cursor)) });
    } else {
      group.setPointer(cursor, start);
    }
  }

  /** drawPointer draws the group's cursor, selection and tooltip. */
  drawPointer() {
    const { cursor, dragStart } = this.#group;
    const data = this.#data;
    const scale = this.#scale;
    const selecting = dragStart !== null && dragStart !== cursor; // the tooltip would cover the selection
    this.#tooltip.toggleAttribute('hidden', cursor === null || !scale || selecting);
    if (cursor === null || !data || !scale) return patch(this.#overlay);

    const index = Math.round(cursor * (data.times.length - 1));
    const x = scale.x(data.times[index]);
    const pointerX = left + cursor * scale.width;
    const present = data.series.some(s => s.values[index] !== null);
    patch(
      this.#overlay,
      dragStart !== null &&
        h('path.selection', { d: `M${left + dragStart * scale.width},${top}V${bottom}H${pointerX}V${top}Z` }),
      h('path.cursor', { d: verticalLine(x) }),
      data.series.map(({ color, values: { [index]: value } }) =>
        value === null ? null : h(`path.point.series-${color}`, { d: `M${x},${scale.y(value)}h0` }),
      ),
    );
    patch(
      this.#tooltip,
      h('strong', format.clock(data.times[index] * 1000)),
      present
        ? data.series.map(s => h('div', legendKey(s), h('b', data.formatValue(s.values[index]))))
        : h('div', 'No data'),
      data.markers
        .filter(m => Math.abs(scale.x(m.time) - pointerX) < markerHoverDistance)
        .slice(0, 3)
        .map(m => h('div.dim', m.description)),
    );
    const width = this.#tooltip.clientWidth;
    const fitsRight = x + 16 + width <= this.element.clientWidth;
    this.#tooltip.style.left = `${fitsRight ? x + 12 : Math.max(x - 14 - width, 4)}px`;
  }
}

/** Scale converts times and values to coordinates. */
class Scale {
  /**
   * @param {Data} data
   * @param {number} right the right edge of the plot area
   */
  constructor(data, right) {
    this.right = right;
    this.width = right - left;
    this.from = data.times[0];
    this.to = data.times[data.times.length - 1];
    this.max = Math.max(peakOf(data) * 1.12, 1); // leaves headroom, and gives all zeros an axis
  }

  /** @param {number} time */
  x(time) {
    return left + clamp((time - this.from) / (this.to - this.from), 0, 1) * this.width;
  }

  /** @param {number} value */
  y(value) {
    return bottom - (value / this.max) * (bottom - top);
  }

  /** @param {number} fraction */
  timeAt(fraction) {
    return this.from + fraction * (this.to - this.from);
  }
}

/** @param {{label: string, color: string}} series */
export const legendKey = series => h(`span.key.key-${series.color}`, series.label);

/** @type {(n: number, min: number, max: number) => number} */
const clamp = (n, min, max) => Math.min(Math.max(n, min), max);

/** @param {Data} data */
const peakOf = data => Math.max(...data.series.flatMap(s => s.values.map(value => value ?? 0)));

/** @param {number} n a coordinate of a one-pixel line, which is blurred unless it is centered on a pixel */
const pixelCenter = n => Math.floor(n) + 0.5;

/** @param {number} x */
const verticalLine = x => `M${pixelCenter(x)},${top}V${bottom}`;

/**
 * @param {Data} data
 * @param {Scale} scale
 */
function axes(data, scale) {
  const values = valueTicks(scale.max, (bottom - top) / valueTickSpacing);
  const times = timeTicks(scale.from, scale.to, scale.width / timeTickSpacing);
  const formatTime = times.some(time => time % 60 !== 0) ? format.clock : format.minute;
  return h(
    'g',
    h('path.grid', { d: values.map(value => `M${left},${pixelCenter(scale.y(value))}H${scale.right}`).join('') }),
    values.map(value => h('text.value', { x: left - 6, y: scale.y(value) + 4 }, data.formatValue(value))),
    times.map(time => h('text.time', { x: scale.x(time), y: bottom + 16 }, formatTime(time * 1000))),
  );
}

/**
 * @param {Data} data
 * @param {Scale} scale
 */
function lines(data, scale) {
  return data.series.map(({ color, values }, seriesIndex) => {
    let line = '';
    let area = '';
    let dots = ''; // values between two gaps, which a line cannot show
    values.forEach((value, i) => {
      if (value === null) return;
      const x = scale.x(data.times[i]).toFixed(1);
      const point = `${x},${scale.y(value).toFixed(1)}`;
      const first = values[i - 1] == null;
      const last = values[i + 1] == null;
      line += `${first ? 'M' : 'L'}${point}`;
      area += `${first ? `M${x},${bottom}` : ''}L${point}${last ? `V${bottom}Z` : ''}`;
      if (first && last) dots += `M${point}h0`;
    });
    return h(
      `g.series-${color}`,
      seriesIndex === 0 && h('path.area', { d: area }),
      h('path.line', { d: line }),
      h('path.dots', { d: dots }),
    );
  });
}

/**
 * markers moves a label to the left if it would overlap the label of a newer marker, and omits it if it would then
 * be beside its line.
 * @param {Data} data
 * @param {Scale} scale
 */
function markers(data, scale) {
  let free = scale.right + rightMargin; // the right edge of the room for labels
  return data.markers.map(({ time, label }) => {
    const x = scale.x(time);
    const half = (label.length * markerCharacterWidth) / 2;
    const center = Math.min(x, free - half);
    const labeled = x - center <= half + markerLabelGap;
    if (labeled) free = center - half - markerLabelGap;
    return h('g.marker', h('path', { d: verticalLine(x) }), labeled && h('text', { x: center, y: top - 4 }, label));
  });
}
