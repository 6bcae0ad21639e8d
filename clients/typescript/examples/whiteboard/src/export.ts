/** Saves drawings as a PNG or SVG file. */
import type { Draw, Shape, Stroke, Text } from "./edits.js";
import { LINE_HEIGHT, around, boxOf, grow } from "./geometry.js";
import type { Box } from "./geometry.js";
import { FONT, MARKER_ALPHA, PALETTE, PAPER, cornerRadius, isFlat, lineTop, paint, pressedWidth, traceLine, traceStroke, setFont } from "./paint.js";
import type { Pen, Theme } from "./paint.js";

export type Format = "png" | "svg";

const MARGIN = 24;
/** Safari on phones refuses a larger canvas, so a large board is scaled down. */
const PIXELS_MAX = 16_000_000;
const SIDE_MAX = 16_000;

export async function saveImage(drawings: readonly Draw[], theme: Theme, title: string, format: Format): Promise<void> {
  const ruler = canvas(1, 1);
  const content = around(drawings.map((drawing) => (drawing.kind === "text" ? textBox(drawing, ruler) : boxOf(drawing))));
  if (content === null) throw new Error("There is nothing to export yet.");
  const box = grow(content, MARGIN);
  const blob = format === "png" ? await png(drawings, theme, box) : svg(drawings, theme, box, ruler);
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement("a"), { href, download: `${title}.${format}` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

function canvas(width: number, height: number): CanvasRenderingContext2D {
  const context = Object.assign(document.createElement("canvas"), { width, height }).getContext("2d");
  if (context === null) throw new Error("The browser cannot draw an image of this size.");
  return context;
}

/** `boxOf` only estimates the width of text, which would cut off wide letters. */
function textBox(text: Text, ruler: CanvasRenderingContext2D): Box {
  setFont(ruler, text);
  const lines = text.text.split("\n");
  const [x0, y0] = [text.x / 10, text.y / 10];
  return { x0, y0, x1: x0 + Math.max(...lines.map((line) => ruler.measureText(line).width)), y1: y0 + (lines.length * text.size * LINE_HEIGHT) / 10 };
}

async function png(drawings: readonly Draw[], theme: Theme, box: Box): Promise<Blob> {
  const [width, height] = [box.x1 - box.x0, box.y1 - box.y0];
  const scale = Math.min(2, SIDE_MAX / Math.max(width, height), Math.sqrt(PIXELS_MAX / (width * height)));
  const context = canvas(Math.ceil(width * scale), Math.ceil(height * scale));
  context.fillStyle = PAPER[theme].paper;
  context.fillRect(0, 0, context.canvas.width, context.canvas.height);
  context.setTransform(scale, 0, 0, scale, -box.x0 * scale, -box.y0 * scale);
  for (const drawing of drawings) paint(context, drawing, theme);
  const blob = await new Promise<Blob | null>((done) => context.canvas.toBlob(done));
  if (blob === null) throw new Error("The browser could not create the PNG. Export as SVG instead.");
  return blob;
}

function svg(drawings: readonly Draw[], theme: Theme, box: Box, ruler: CanvasRenderingContext2D): Blob {
  const [width, height] = [box.x1 - box.x0, box.y1 - box.y0];
  const root = element("svg", { width, height, viewBox: `${box.x0} ${box.y0} ${width} ${height}`, "stroke-linecap": "round", "stroke-linejoin": "round" });
  root.append(element("rect", { x: box.x0, y: box.y0, width, height, fill: PAPER[theme].paper }));
  for (const drawing of drawings) {
    const color = PALETTE[theme][drawing.color] ?? "";
    const group = element("g", drawing.kind === "text" ? { fill: color } : { fill: "none", stroke: color, "stroke-width": drawing.size / 10 });
    group.append(...(drawing.kind === "text" ? svgText(drawing, ruler) : drawing.kind === "shape" ? [svgShape(drawing)] : svgStroke(drawing)));
    root.append(group);
  }
  return new Blob([new XMLSerializer().serializeToString(root)], { type: "image/svg+xml" });
}

function element(name: string, attributes: Record<string, string | number>): SVGElement {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, typeof value === "number" ? short(value) : value);
  return made;
}

function short(value: number): string {
  return String(Math.round(value * 100) / 100);
}

function path(trace: (pen: Pen) => void, attributes: Record<string, number> = {}): SVGElement {
  let d = "";
  const command = (letter: string) => (...numbers: number[]): void => {
    d += letter + numbers.map(short).join(" ");
  };
  trace({ moveTo: command("M"), lineTo: command("L"), quadraticCurveTo: command("Q") });
  return element("path", { d, ...attributes });
}

function svgStroke({ points, tool, size }: Stroke): SVGElement[] {
  const whole = (pen: Pen): void => traceStroke(pen, points);
  if (points.length === 3) return [path(whole)];
  if (tool === "marker") return [path(whole, { "stroke-width": size / 5, opacity: MARKER_ALPHA })];
  if (isFlat(points)) return [path(whole)];
  return Array.from({ length: points.length / 3 - 1 }, (_, at) =>
    path((pen) => traceStroke(pen, points.slice(at * 3, at * 3 + 6)), { "stroke-width": pressedWidth(points, at * 3, size / 10) }));
}

function svgShape(shape: Shape): SVGElement {
  const [x, y] = [Math.min(shape.x0, shape.x1) / 10, Math.min(shape.y0, shape.y1) / 10];
  // SVG draws nothing for a width or height of 0, where a canvas draws a line.
  const [width, height] = [Math.abs(shape.x1 - shape.x0) / 10 || 0.1, Math.abs(shape.y1 - shape.y0) / 10 || 0.1];
  if (shape.form === "rect") return element("rect", { x, y, width, height, rx: cornerRadius(width, height) });
  if (shape.form === "ellipse") return element("ellipse", { cx: x + width / 2, cy: y + height / 2, rx: width / 2, ry: height / 2 });
  return path((pen) => traceLine(pen, shape));
}

function svgText(text: Text, ruler: CanvasRenderingContext2D): SVGElement[] {
  setFont(ruler, text);
  const ascent = -ruler.measureText("").alphabeticBaseline;
  return text.text.split("\n").map((line, at) => {
    const made = element("text", { x: text.x / 10, y: lineTop(text, at) + ascent, "font-family": FONT, "font-size": text.size / 10, "font-weight": 500 });
    made.setAttributeNS("http://www.w3.org/XML/1998/namespace", "xml:space", "preserve");
    // XML cannot hold these characters, even escaped.
    made.textContent = line.replace(/[\p{Cc}\p{Cs}\ufffe\uffff]/gu, " ");
    return made;
  });
}
