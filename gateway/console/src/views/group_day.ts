/** Shows how many of a group's jobs finished and failed in the last day. */

import { get } from "../api.js";
import { nice } from "../charts.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h, s } from "../dom.js";
import { count, short, time } from "../format.js";
import { card, poll, skeleton } from "../parts.js";
import type { DayOfJobs, JobCounts } from "../types.js";
import type { GroupPart } from "./group.js";

/** From the bottom of a column to its top, so that a few failures stay visible. */
const KINDS = [
  { key: "dead", name: "dead", tone: "bad" },
  { key: "retried", name: "failed and retried", tone: "warn" },
  { key: "done", name: "done", tone: "" },
] as const;

const [WIDTH, HEIGHT, LEFT, TOP, BOTTOM] = [1008, 170, 48, 8, 22];
const HOUR_MS = 3_600_000;

const attempts = (period: JobCounts) => period.done + period.retried + period.dead;
const clock = (ms: number) => time(ms).slice(11, 16);

export function lastDay({ space, stream, group, signal }: GroupPart): HTMLElement {
  const body = h("div", {}, skeleton(3));
  const box = card("The last 24 hours", body, commandLine(() => felixctl(space, "group", "jobs", "counts", stream, group)));
  void poll(signal, 10_000, box, async () => {
    const day = await get<DayOfJobs>(["ns", space, "groups", stream, group, "jobs", "counts"], {}, signal);
    const isEmpty = day.periods.every((period) => attempts(period) === 0);
    fill(body, isEmpty ? h("p", { class: "muted" }, "No job has finished or failed.") : [legend(day), columns(day)]);
  });
  return box;
}

function legend({ periods }: DayOfJobs): HTMLElement {
  const item = ({ key, name, tone }: (typeof KINDS)[number]) =>
    h(
      "span",
      { class: "row center" },
      s("svg", { width: 10, height: 10, "aria-hidden": "true" }, s("rect", { class: `fill ${tone}`, width: 10, height: 10, rx: 2 })),
      `${count(periods.reduce((sum, period) => sum + period[key], 0))} ${name}`,
    );
  return h("div", { class: "row legend" }, [...KINDS].reverse().map(item));
}

function columns({ periods, period_ms }: DayOfJobs): SVGElement {
  const top = nice(Math.max(2, ...periods.map(attempts)));
  const step = (WIDTH - LEFT) / periods.length;
  const x = (index: number) => LEFT + index * step;
  const y = (value: number) => TOP + (1 - value / top) * (HEIGHT - TOP - BOTTOM);
  const grid = [0, top / 2, top].filter(Number.isInteger).flatMap((value) => [
    s("line", { class: "grid", x1: LEFT, x2: WIDTH, y1: y(value), y2: y(value) }),
    s("text", { class: "tick", x: LEFT - 6, y: y(value) + 4, "text-anchor": "end" }, short(value)),
  ]);
  const isTick = (period: JobCounts, index: number) => period.start_ms % (3 * HOUR_MS) === 0 && x(index) < WIDTH - 20;
  const ticks = periods.map((period, index) =>
    isTick(period, index) ? s("text", { class: "tick", x: x(index), y: HEIGHT - 5, "text-anchor": "middle" }, clock(period.start_ms)) : null,
  );
  const column = (period: JobCounts, index: number) => {
    let base = y(0);
    const parts = KINDS.filter(({ key }) => period[key] > 0).map(({ key, tone }) => {
      const height = Math.max(2, y(0) - y(period[key]));
      base -= height;
      return s("rect", { class: `fill ${tone}`, x: x(index).toFixed(1), y: base.toFixed(1), width: (step - 0.6).toFixed(1), height: height.toFixed(1) });
    });
    const said = [...KINDS].reverse().map(({ key, name }) => `${count(period[key])} ${name}`);
    return parts.length === 0 ? null : s("g", {}, s("title", {}, `${clock(period.start_ms)}: ${said.join(", ")}`), parts);
  };
  const label = `attempts that ended in each ${period_ms / 60_000} minutes`;
  return s("svg", { class: "chart day", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": label }, grid, ticks, periods.map(column));
}
