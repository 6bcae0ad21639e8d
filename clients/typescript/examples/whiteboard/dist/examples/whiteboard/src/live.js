import { FONT, PAPER, paint } from "./paint.js";
import { FADES_AFTER_MS } from "./people.js";
import { corners, frame } from "./selection.js";
export function drawLive(context, camera, parts) {
    const { surface, pointers } = parts;
    const { theme } = surface;
    for (const sketch of parts.sketches())
        paint(context, sketch, theme);
    const own = pointers.sketch;
    if (own !== null)
        paint(context, own, theme);
    drawErasing(context, parts);
    drawSelection(context, camera, parts);
    drawMarquee(context, camera, pointers.marquee, theme);
    for (const cursor of parts.people()?.cursors.values() ?? [])
        drawCursor(context, camera, cursor, parts);
}
/** What the eraser touched fades under the paper's colour until it is let go. */
function drawErasing(context, { pointers, surface, scene }) {
    for (const drawing of scene().drawings(pointers.erasing ?? [])) {
        context.save();
        context.globalAlpha = 0.75;
        // A little wider than it is, so that no rim is left.
        const wider = drawing.kind === "text" ? drawing : { ...drawing, size: drawing.size + 20 };
        paint(context, wider, surface.theme, PAPER[surface.theme].paper);
        context.restore();
    }
}
function accent(theme) {
    return theme === "dark" ? "#5b9dff" : "#1c6fe0";
}
function drawSelection(context, camera, { pointers, surface }) {
    const { preview } = pointers;
    const box = frame(preview ?? pointers.selected, camera.scale);
    if (box === null)
        return;
    context.save();
    context.globalAlpha = 0.55;
    for (const drawing of preview ?? [])
        paint(context, drawing, surface.theme);
    context.globalAlpha = 1;
    context.strokeStyle = accent(surface.theme);
    context.fillStyle = PAPER[surface.theme].paper;
    context.lineWidth = 1.5 / camera.scale;
    context.setLineDash([5 / camera.scale, 4 / camera.scale]);
    context.strokeRect(box.x0, box.y0, box.x1 - box.x0, box.y1 - box.y0);
    context.setLineDash([]);
    const side = 8 / camera.scale;
    for (const { x, y } of corners(box)) {
        context.fillRect(x - side / 2, y - side / 2, side, side);
        context.strokeRect(x - side / 2, y - side / 2, side, side);
    }
    context.restore();
}
function drawMarquee(context, camera, box, theme) {
    if (box === null)
        return;
    context.save();
    context.strokeStyle = accent(theme);
    context.fillStyle = accent(theme);
    context.lineWidth = 1 / camera.scale;
    context.strokeRect(box.x0, box.y0, box.x1 - box.x0, box.y1 - box.y0);
    context.globalAlpha = 0.08;
    context.fillRect(box.x0, box.y0, box.x1 - box.x0, box.y1 - box.y0);
    context.restore();
}
function drawCursor(context, camera, cursor, parts) {
    const person = parts.people()?.person(cursor.tab);
    if (person === undefined)
        return;
    if (cursor.sketch !== null && !parts.known(cursor.sketch.id))
        paint(context, cursor.sketch, parts.surface.theme);
    const age = performance.now() - cursor.seen;
    if (age > FADES_AFTER_MS)
        return;
    const k = 1 / camera.scale;
    context.save();
    context.globalAlpha = Math.min(1, (FADES_AFTER_MS - age) / 1_000);
    context.translate(cursor.at.x, cursor.at.y);
    context.scale(k, k);
    context.fillStyle = person.color;
    context.strokeStyle = "#ffffff";
    context.lineWidth = 1.5;
    context.lineJoin = "round";
    const arrow = new Path2D("M0 0L4.6 15.500L8 9.200L14.800 7.400Z");
    context.stroke(arrow);
    context.fill(arrow);
    context.font = `600 12px ${FONT}`;
    context.textBaseline = "middle";
    const label = person.name.length > 24 ? `${person.name.slice(0, 23)}…` : person.name;
    const width = context.measureText(label).width + 14;
    // The name stays on the paper: at its right or lower edge it stands on the other side of the arrow.
    const place = context.getTransform();
    const { width: paperWidth, height: paperHeight } = context.canvas;
    const left = place.e + place.a * (13 + width) > paperWidth ? -width - 4 : 13;
    const top = place.f + place.d * 36 > paperHeight ? -26 : 15;
    context.beginPath();
    context.roundRect(left, top, width, 21, 7);
    context.fill();
    context.fillStyle = "#ffffff";
    context.fillText(label, left + 7, top + 11);
    context.restore();
}
