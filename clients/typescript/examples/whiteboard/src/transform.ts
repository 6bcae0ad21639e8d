/** Combines the moves, resizes and colour changes of one drawing. Pure, so every page computes the same result. */
import { TEXT_SIZE_MAX, UNIT_SCALE } from "./edits.js";
import type { Adjustment, Draw } from "./edits.js";

/** A point of the drawing lies at `(x * sx + dx, y * sy + dy)`, in tenths of a pixel. */
export interface Transform {
  readonly sx: number;
  readonly sy: number;
  readonly dx: number;
  readonly dy: number;
  /** Replaces the drawing's own colour. */
  readonly color: number | null;
}

export const UNCHANGED: Transform = { sx: 1, sy: 1, dx: 0, dy: 0, color: null };

/** A resize that would take a drawing further than this from its first size does nothing, so numbers stay finite. */
const FACTOR_MAX = 1_000;

export function adjusted(before: Transform, edit: Adjustment): Transform {
  if (edit.kind === "recolor") return { ...before, color: edit.color };
  if (edit.kind === "move") return { ...before, dx: before.dx + edit.dx, dy: before.dy + edit.dy };
  const [kx, ky] = [edit.sx / UNIT_SCALE, edit.sy / UNIT_SCALE];
  const [sx, sy] = [before.sx * kx, before.sy * ky];
  if (Math.max(sx, sy, 1 / sx, 1 / sy) > FACTOR_MAX) return before;
  return { ...before, sx, sy, dx: Math.round(edit.x + (before.dx - edit.x) * kx), dy: Math.round(edit.y + (before.dy - edit.y) * ky) };
}

/** The drawing with the transform applied. Lines keep their width, and letters grow with the height. */
export function transformed(edit: Draw, { sx, sy, dx, dy, color }: Transform): Draw {
  const x = (value: number): number => Math.round(value * sx + dx);
  const y = (value: number): number => Math.round(value * sy + dy);
  const painted = { color: color ?? edit.color };
  switch (edit.kind) {
    case "stroke":
      return { ...edit, ...painted, points: edit.points.map((value, at) => (at % 3 === 0 ? x(value) : at % 3 === 1 ? y(value) : value)) };
    case "shape":
      return { ...edit, ...painted, x0: x(edit.x0), y0: y(edit.y0), x1: x(edit.x1), y1: y(edit.y1) };
    case "text":
      return { ...edit, ...painted, x: x(edit.x), y: y(edit.y), size: Math.min(TEXT_SIZE_MAX, Math.max(1, Math.round(edit.size * sy))) };
  }
}
