/** What is there to be seen: the board's items, and over them what this page has asked for and the log has not confirmed. */
import { isVisible } from "./board.js";
import { isAdjustment } from "./edits.js";
import { Grid, around, boxOf, grow, touches } from "./geometry.js";
import { UNCHANGED, adjusted, transformed } from "./transform.js";
export class Scene {
    #grid = new Grid();
    #pending = new Map();
    #drawings = new WeakMap();
    #board = null;
    /** Another board, or the same at another time. */
    show(board) {
        this.#board = board;
        this.#grid.clear();
        for (const item of board.items.values())
            this.#place(item);
    }
    /** Takes a change in; the boxes that have to be drawn again. */
    change(change) {
        if (change.added !== null)
            this.#place(change.added);
        return change.changed.flatMap((item) => this.#place(item));
    }
    /** An edit went out (`sign` 1) or came back or was given up (-1): until then it is shown as if it were done. */
    expect(edit, sign) {
        if (edit.kind === "erase")
            return this.#touch(edit.ids, (one) => { one.hidden += sign; });
        if (isAdjustment(edit)) {
            return this.#touch(edit.ids, (one) => {
                one.adjustments = sign === 1 ? [...one.adjustments, edit] : one.adjustments.filter(({ id }) => id !== edit.id);
            });
        }
        if (edit.kind === "undo")
            return this.#touch([edit.target], (one) => { one.hidden += sign; });
        return [];
    }
    isShown(item) {
        return isVisible(item) && (this.#pending.get(item.edit.id)?.hidden ?? 0) === 0;
    }
    /** The item in its current place, size and colour. */
    drawing(item) {
        return this.#drawings.get(item) ?? item.edit;
    }
    /** The drawings with these ids that are seen, lowest first. Without ids, all of them. */
    drawings(ids = this.#board?.items.keys() ?? []) {
        const items = [...ids].flatMap((id) => this.#board?.items.get(id) ?? []);
        return items.filter((item) => this.isShown(item)).sort((a, b) => a.z - b.z).map((item) => this.drawing(item));
    }
    /** What is seen in a box, lowest first. */
    find(box) {
        return [...this.#grid.find(box)].filter((item) => this.isShown(item)).sort((a, b) => a.z - b.z);
    }
    /** What a circle touches, uppermost first. */
    pick(at, radius) {
        const box = grow({ x0: at.x, y0: at.y, x1: at.x, y1: at.y }, radius);
        return this.find(box).reverse().map((item) => this.drawing(item)).filter((drawing) => touches(drawing, at, radius));
    }
    /** Around everything that is seen; `null` on an empty board. */
    bounds() {
        return around(this.drawings().map(boxOf));
    }
    /** Computes how the item looks now, and returns its new and its old box. */
    #place(item) {
        const transform = (this.#pending.get(item.edit.id)?.adjustments ?? []).reduce(adjusted, item.transform);
        const drawing = transform === UNCHANGED ? item.edit : transformed(item.edit, transform);
        const [before, after] = [this.#grid.boxOf(item), boxOf(drawing)];
        this.#drawings.set(item, drawing);
        this.#grid.set(item, after);
        return before === undefined ? [after] : [after, before];
    }
    #touch(ids, change) {
        return ids.flatMap((id) => {
            const pending = this.#pending.get(id) ?? { hidden: 0, adjustments: [] };
            this.#pending.set(id, pending);
            change(pending);
            if (pending.hidden === 0 && pending.adjustments.length === 0)
                this.#pending.delete(id);
            const item = this.#board?.items.get(id);
            return item === undefined ? [] : this.#place(item);
        });
    }
}
