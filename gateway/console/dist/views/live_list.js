import { h, s } from "../dom.js";
const ROWS_MAX = 1000;
const ROW_HEIGHT = 26;
const ROWS_DRAWN = 30;
const ROWS_SHORT = 100;
export class LiveList {
    onFrame;
    #above = s("svg", { height: 0, "aria-hidden": "true" });
    #below = s("svg", { height: 0, "aria-hidden": "true" });
    element = h("div", { class: "tail", role: "log", "aria-live": "off", tabindex: 0, onscroll: () => this.redraw() });
    #rows = [];
    #evicted = 0;
    #frame = 0;
    constructor(onFrame) {
        this.onFrame = onFrame;
        this.redraw();
    }
    add(build) {
        if (this.#rows.push({ build }) > ROWS_MAX) {
            this.#rows.shift();
            this.#evicted += 1;
        }
        this.redraw();
    }
    addNotice(text) {
        this.add(() => h("div", { class: "tail-gap cut", title: text }, text));
    }
    clear() {
        this.#rows = [];
        this.redraw();
    }
    redraw() {
        this.#frame ||= requestAnimationFrame(() => {
            this.#frame = 0;
            this.#draw();
            this.onFrame();
        });
    }
    #draw() {
        const { element } = this;
        if (this.#rows.length === 0) {
            element.replaceChildren(h("p", { class: "chart-empty" }, "Waiting for new data…"));
            return;
        }
        const { scrollTop, scrollHeight, clientHeight } = element;
        const atEnd = scrollTop + clientHeight >= scrollHeight - 2;
        const top = Math.max(0, atEnd ? this.#rows.length * ROW_HEIGHT - clientHeight : scrollTop - this.#evicted * ROW_HEIGHT);
        this.#evicted = 0;
        const isShort = this.#rows.length <= ROWS_SHORT;
        const first = isShort ? 0 : Math.max(0, Math.floor(top / ROW_HEIGHT) - 2);
        const visible = this.#rows.slice(first, isShort ? undefined : first + ROWS_DRAWN).map((row) => {
            row.element ??= row.build();
            return row.element;
        });
        this.#above.setAttribute("height", String(first * ROW_HEIGHT));
        this.#below.setAttribute("height", String(Math.max(0, this.#rows.length - first - visible.length) * ROW_HEIGHT));
        const wanted = [this.#above, ...visible, this.#below];
        for (const child of [...element.children])
            if (!wanted.includes(child))
                child.remove();
        for (const [at, child] of wanted.entries())
            if (child.parentNode === null)
                element.insertBefore(child, element.children[at] ?? null);
        if (top !== scrollTop)
            element.scrollTop = top;
    }
}
