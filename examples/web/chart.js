// Charts over time, drawn by uPlot.

/* global uPlot */

import { h } from "./dom.js";

export const COLORS = { accent: "#0b6b70", warn: "#c07f2b", bad: "#c2413a", soft: "#93a1a4" };

const AXIS = { stroke: "#5a686b", grid: { stroke: "#eceeec", width: 1 }, ticks: { show: false } };
const DAY_SECONDS = 86_400;

export class Chart {
  element = h("div.chart", {});
  #plot;
  #columns;

  /**
   * Each of `series` has a `column`, a `label` and a `color`, and may have `bars` or a `dash`.
   * `format` turns a value into text. With `byDay`, the times are dates.
   */
  constructor({ series, format, height = 220, byDay = false }) {
    const timeFormat = new Intl.DateTimeFormat("en-GB",
      byDay ? { day: "numeric", month: "short", timeZone: "UTC" } : { timeStyle: "short" });
    const formatTime = (seconds) => timeFormat.format(1000 * seconds);
    const ticks = (text) => (_, values) => values.map((value) => text(value));
    const legend = (text) => (_, value) => (value == null ? "" : text(value));
    const step = byDay ? DAY_SECONDS : 60;
    const incrs = [1, 2, 5, 10, 15, 30].map((steps) => steps * step);

    this.#columns = series.map(({ column }) => column);
    this.#plot = new uPlot({
      width: 300,
      height,
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { time: false, range: (_, first, last) => [first - step / 2, last + step / 2] },
        y: { range: (_, __, highest) => [0, 1.1 * highest || 1] },
      },
      axes: [
        { ...AXIS, size: 28, space: 64, incrs, values: ticks(formatTime) },
        { ...AXIS, size: 58, values: ticks(format) },
      ],
      series: [
        { label: " ", value: legend(formatTime) },
        ...series.map(({ label, color, bars, dash }) => ({
          label, dash, stroke: color, width: 2, value: legend(format), points: { show: false },
          ...(bars && { width: 0, fill: `${color}88`, paths: uPlot.paths.bars({ size: [0.7] }) }),
        })),
      ],
    }, [[], ...series.map(() => [])], this.element);
    const resize = () => this.#plot.setSize({ width: this.element.clientWidth, height });
    new ResizeObserver(() => requestAnimationFrame(resize)).observe(this.element);
  }

  /** Draws rows that are in the order of their column `time`. */
  draw(rows, time) {
    const values = (column) => rows.map((row) => (row[column] == null ? null : Number(row[column])));
    const seconds = rows.map((row) => Date.parse(row[time]) / 1000);
    this.#plot.setData([seconds, ...this.#columns.map(values)]);
  }
}
