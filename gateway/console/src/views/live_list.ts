/** Shows the newest items of a live view. Only visible rows are built, once a frame, so the cost does not grow with the rate. */

import { h, s } from "../dom.js";

const ROWS_MAX = 1000;
/** Equals the height of `.tail > div` in console.css. */
const ROW_HEIGHT = 26;
/** Fills the tallest `.tail`, with a few rows to spare. */
const ROWS_DRAWN = 30;
/** A list this short is drawn whole, so that the browser's own search finds every row. */
const ROWS_SHORT = 100;

interface Row {
  build(): HTMLElement;
  element?: HTMLElement;
}

export class LiveList {
  // Spacers stand in for the rows out of view. SVG takes its height from an attribute, which the page's policy allows.
  readonly #above = s("svg", { height: 0, "aria-hidden": "true" });
  readonly #below = s("svg", { height: 0, "aria-hidden": "true" });
  readonly element = h("div", { class: "tail", role: "log", "aria-live": "off", tabindex: 0, onscroll: () => this.redraw() });
  #rows: Row[] = [];
  /** Rows removed from the top since the last frame. */
  #evicted = 0;
  #frame = 0;

  /** `onFrame` updates whatever else shows the view's progress. */
  constructor(private readonly onFrame: () => void) {
    this.redraw();
  }

  add(build: () => HTMLElement): void {
    if (this.#rows.push({ build }) > ROWS_MAX) {
      this.#rows.shift();
      this.#evicted += 1;
    }
    this.redraw();
  }

  addNotice(text: string): void {
    this.add(() => h("div", { class: "tail-gap cut", title: text }, text));
  }

  clear(): void {
    this.#rows = [];
    this.redraw();
  }

  redraw(): void {
    this.#frame ||= requestAnimationFrame(() => {
      this.#frame = 0;
      this.#draw();
      this.onFrame();
    });
  }

  #draw(): void {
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
    // Rows that stay are left in place: moving one would cancel a click or a text selection on it.
    const wanted: Element[] = [this.#above, ...visible, this.#below];
    for (const child of [...element.children]) if (!wanted.includes(child)) child.remove();
    for (const [at, child] of wanted.entries()) if (child.parentNode === null) element.insertBefore(child, element.children[at] ?? null);
    if (top !== scrollTop) element.scrollTop = top;
  }
}
