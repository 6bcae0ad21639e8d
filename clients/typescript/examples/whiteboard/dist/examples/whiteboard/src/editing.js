import { IDS_MAX, TEXT_MAX } from "./edits.js";
import { saveImage } from "./export.js";
import { around, extent } from "./geometry.js";
import { elsewhere } from "./keys.js";
import { all, boardInAddress, find, toast } from "./page.js";
import { copies, forAll, fromClipboard, toClipboard } from "./selection.js";
import { emptyText } from "./writing.js";
/** Screen pixels between a drawing and its duplicate. */
const DUPLICATE_SHIFT = 16;
export class Editing {
    app;
    /** Where the pointer last was, in screen pixels. Pasted drawings go there. */
    #pointer = null;
    constructor(app) {
        this.app = app;
        find("#duplicate").addEventListener("click", () => this.duplicate());
        find("#delete").addEventListener("click", () => this.erase());
        find("#export-button").addEventListener("click", () => this.#askForFormat());
        for (const button of all("[data-format]"))
            button.addEventListener("click", () => this.#export(button.dataset["format"]));
        app.surface.host.addEventListener("pointermove", ({ clientX: x, clientY: y }) => { this.#pointer = { x, y }; });
        for (const type of ["copy", "cut", "paste"])
            document.addEventListener(type, (event) => this.#clipboard(event));
    }
    erase() {
        this.#change({ kind: "erase" });
        this.app.pointers.select([]);
    }
    /** Moves the selection by world pixels. */
    nudge(x, y) {
        this.#change({ kind: "move", dx: x * 10, dy: y * 10 });
    }
    recolor(color) {
        this.#change({ kind: "recolor", color });
    }
    duplicate() {
        const shift = DUPLICATE_SHIFT / this.app.surface.camera.scale;
        this.#add(this.app.pointers.selected, { x: shift, y: shift });
    }
    #change(action) {
        if (this.app.canEdit)
            this.app.room?.do(...forAll(this.app.pointers.selection, action));
    }
    #add(drawings, shift) {
        if (!this.app.canEdit || !mayCopy(drawings))
            return;
        const added = copies(drawings, shift);
        this.app.room?.do(...added);
        this.app.setTool("select");
        this.app.pointers.select(added.map(({ id }) => id));
    }
    #clipboard(event) {
        if (elsewhere(event))
            return;
        const { selected } = this.app.pointers;
        if (event.type === "paste")
            this.#paste(event.clipboardData?.getData("text/plain") ?? "");
        else if (!mayCopy(selected))
            return;
        else
            event.clipboardData?.setData("text/plain", toClipboard(selected));
        if (event.type === "cut")
            this.erase();
        event.preventDefault();
    }
    #paste(pasted) {
        const { surface, brush } = this.app;
        const at = surface.toWorld(this.#pointer?.x ?? surface.size.width / 2, this.#pointer?.y ?? surface.size.height / 2);
        const text = pasted.replace(/\r\n?/g, "\n").trim();
        const drawings = fromClipboard(text) ?? [{ kind: "text", id: "", by: "", n: 0, x: 0, y: 0, color: brush.color, size: emptyText(at, brush.color, brush.size).size * 10, text }];
        if (drawings.some((drawing) => drawing.kind === "text" && drawing.text.length > TEXT_MAX)) {
            toast(`A text can have at most ${TEXT_MAX} characters.`);
            return;
        }
        const box = around(drawings.map(extent));
        if (box !== null && text !== "")
            this.#add(drawings, { x: at.x - (box.x0 + box.x1) / 2, y: at.y - (box.y0 + box.y1) / 2 });
    }
    #askForFormat() {
        find("#export-title").textContent = this.app.pointers.selected.length > 0 ? "Export the selection" : "Export the board";
        find("#export").showModal();
    }
    #export(format) {
        const { pointers, scene, surface, room, timeline } = this.app;
        const unsent = timeline.open ? [] : (room?.sketches ?? []);
        const drawings = pointers.selected.length > 0 ? pointers.selected : [...scene.drawings(), ...unsent];
        saveImage(drawings, surface.theme, boardInAddress(), format).catch((error) => toast(error.message));
    }
}
/** Each copy is an edit of its own, and the outbox is bounded. */
function mayCopy({ length }) {
    if (length > IDS_MAX)
        toast(`You can copy at most ${IDS_MAX} drawings at a time.`);
    return length > 0 && length <= IDS_MAX;
}
