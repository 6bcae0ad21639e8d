/** Builds the edits that change, copy and resize the selected drawings. */
import { IDS_MAX, SCALE_MAX, UNIT_SCALE, isDraw, readEdit, writeEdit } from "./edits.js";
import { around, boxOf, extent, grow } from "./geometry.js";
import { randomId } from "./room.js";
import { UNCHANGED, transformed } from "./transform.js";
/** Applies one action to any number of drawings, in as many edits as that takes. */
export function forAll(selected, action) {
    const ids = [...selected];
    return Array.from({ length: Math.ceil(ids.length / IDS_MAX) }, (_, at) => ({ ...action, id: randomId(), ids: ids.slice(at * IDS_MAX, (at + 1) * IDS_MAX) }));
}
/** The dashed frame around a selection, whose corners resize it. */
export function frame(drawings, zoom) {
    const box = around(drawings.map(boxOf));
    return box === null ? null : grow(box, 4 / zoom);
}
/** Clockwise from the upper left, so the opposite corner is two further on. */
export function corners({ x0, y0, x1, y1 }) {
    return [{ x: x0, y: y0 }, { x: x1, y: y0 }, { x: x1, y: y1 }, { x: x0, y: y1 }];
}
/** The resize for dragging a corner by `drag`. The opposite corner stays where it is. */
export function resize(drawings, corner, drag, proportions) {
    const box = around(drawings.map(extent));
    const [held, fixed] = box === null ? [] : [corners(box)[corner], corners(box)[(corner + 2) % 4]];
    if (held === undefined || fixed === undefined)
        return null;
    const [width, height] = [held.x - fixed.x, held.y - fixed.y];
    const factor = (change, length) => length === 0 ? UNIT_SCALE : Math.min(SCALE_MAX, Math.max(UNIT_SCALE / 50, Math.round((1 + change / length) * UNIT_SCALE)));
    // Letters cannot be stretched.
    const even = proportions === "keep" || drawings.some(({ kind }) => kind === "text");
    const both = factor(drag.x * width + drag.y * height, width ** 2 + height ** 2);
    const [sx, sy] = even ? [both, both] : [factor(drag.x, width), factor(drag.y, height)];
    return { kind: "resize", x: Math.round(fixed.x * 10), y: Math.round(fixed.y * 10), sx, sy };
}
/** New drawings like these, shifted by world pixels. Those that would lie beyond the board's edge are left out. */
export function copies(drawings, by) {
    const shift = { ...UNCHANGED, dx: Math.round(by.x * 10), dy: Math.round(by.y * 10) };
    return drawings.map((drawing) => ({ ...transformed(drawing, shift), id: randomId() })).filter((copy) => readEdit(writeEdit(copy)) !== null);
}
/** The clipboard holds drawings as JSON, so they can be pasted on another board. Authors are left out. */
export function toClipboard(drawings) {
    return JSON.stringify({ whiteboard: drawings.map((drawing) => writeEdit({ ...drawing, by: "", n: 0 })) });
}
/** The drawings in pasted text, or `null` if it is ordinary text. */
export function fromClipboard(text) {
    try {
        const { whiteboard } = JSON.parse(text);
        return whiteboard.map(readEdit).filter((edit) => edit !== null && isDraw(edit));
    }
    catch {
        return null;
    }
}
