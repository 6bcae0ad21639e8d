// The whiteboard's page against the gateway in its own memory (`demo.html`): tools, keys, fingers, and a large board. No
// program of ours runs here; the page is under the policy that the gateway serves it with.
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { extname, join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import { accessibilityProblems } from './axe.mjs';
import { Person, endAll, until } from './bench.mjs';

const DIST = join(import.meta.dirname, '../../../clients/typescript/examples/whiteboard/dist');
const KINDS = { '.html': 'text/html; charset=utf-8', '.js': 'text/javascript', '.css': 'text/css', '.svg': 'image/svg+xml' };
const POLICY = "default-src 'self'; img-src 'self' data: blob:; frame-ancestors 'none'; base-uri 'none'; object-src 'none'; " +
  "form-action 'self'; require-trusted-types-for 'script'";

let server, origin, person;

before(async () => {
  server = createServer(async ({ url }, answer) => {
    const path = new URL(url, 'http://page').pathname;
    const body = await readFile(join(DIST, path)).catch(() => null);
    answer.writeHead(body === null ? 404 : 200, { 'content-type': KINDS[extname(path)] ?? 'text/plain', 'content-security-policy': POLICY });
    answer.end(body);
  });
  await new Promise((listening) => server.listen(0, '127.0.0.1', listening));
  origin = `http://127.0.0.1:${server.address().port}`;
});

after(async () => {
  await endAll();
  server.closeAllConnections();
  server.close();
});

afterEach(() => person.context.close());

async function demo(edits, { query = 'board=try&people=', ...options } = {}) {
  person = await Person.at({ origin }, options);
  await person.page.goto(`${origin}/demo.html?${query}&edits=${edits}`);
  await person.isThere();
  return person;
}

async function drag({ mouse, keyboard }, [x0, y0], [x1, y1], held) {
  if (held) await keyboard.down(held);
  await mouse.move(x0, y0);
  await mouse.down();
  await mouse.move(x1, y1, { steps: 6 });
  await mouse.up();
  if (held) await keyboard.up(held);
}

/// Waits until so many edits are in the log and so many things can be seen; the hash.
async function shows(person, edits, visible) {
  let state;
  await until(() => `${visible} things after ${edits} edits (${JSON.stringify(state)})`, async () => {
    state = await person.state();
    return state.offset === String(edits) && state.visible === String(visible) && state.pending === '0';
  });
  return state.stateHash;
}

test('shapes, text, marker, moving, erasing, undo and redo by keys and mouse', async () => {
  await demo('none');
  const { page } = person;
  assert.ok(await page.isVisible('#empty'));
  await page.keyboard.press('r');
  await drag(page, [200, 200], [400, 320]);
  await page.keyboard.press('o');
  await drag(page, [500, 200], [640, 280], 'Shift');
  await page.keyboard.press('a');
  await drag(page, [400, 260], [500, 260]);
  await page.keyboard.press('t');
  await page.mouse.click(250, 250);
  await page.waitForSelector('textarea.writing:focus');
  await page.keyboard.type('two');
  await page.keyboard.press('Enter');
  await page.keyboard.type('lines');
  await page.keyboard.press('Escape');
  await page.keyboard.press('m');
  await drag(page, [200, 400], [600, 420]);
  const drawn = await shows(person, 5, 5);
  assert.ok(!(await page.isVisible('#empty')));
  await page.keyboard.press('v');
  await page.mouse.click(200, 260);
  await drag(page, [200, 260], [220, 460]);
  assert.notEqual(await shows(person, 6, 5), drawn);
  await page.keyboard.press('e');
  await drag(page, [560, 150], [560, 330]);
  await shows(person, 7, 4);
  await page.keyboard.press('Control+z');
  await shows(person, 8, 5);
  await page.keyboard.press('Control+z');
  const back = await shows(person, 9, 5);
  await page.keyboard.press('Control+Shift+z');
  assert.notEqual(await shows(person, 10, 5), back);
  await page.keyboard.press('Control+a');
  await page.keyboard.press('Delete');
  await shows(person, 11, 0);
  assert.ok(await page.isVisible('#empty'));
  await page.keyboard.press('Control+z');
  await shows(person, 12, 5);
  assert.deepEqual(person.faults, []);
});

test('one finger draws, two zoom and draw nothing', async () => {
  await demo('none', { viewport: { width: 390, height: 844 }, hasTouch: true, isMobile: true });
  const remote = await person.context.newCDPSession(person.page);
  const touch = (type, ...places) => remote.send('Input.dispatchTouchEvent', { type, touchPoints: places.map(([x, y], id) => ({ x, y, id })) });
  await touch('touchStart', [100, 300]);
  for (let at = 0; at < 20; at += 1) await touch('touchMove', [100 + at * 8, 300 + Math.sin(at / 2) * 40]);
  await touch('touchEnd');
  await shows(person, 1, 1);
  await touch('touchStart', [150, 400]);
  await touch('touchStart', [150, 400], [250, 400]);
  for (let at = 0; at < 10; at += 1) await touch('touchMove', [150 - at * 5, 400], [250 + at * 5, 400]);
  await touch('touchEnd');
  await until('another scale', async () => (await person.page.textContent('#zoom-reset')) !== '100 %');
  await shows(person, 1, 1);
});

test('a board of 10,000 strokes is read, drawn on, and written down as a snapshot', async () => {
  await demo(10_000);
  await shows(person, 10_000, 10_000);
  await drag(person.page, [300, 300], [500, 350]);
  await shows(person, 10_001, 10_001);
  await until('a snapshot', () => person.page.evaluate(() => window.demo.gateway.room('try').caches.get('snapshot').entries.has('head')));
  assert.deepEqual(person.faults, []);
});

test('everything that can be pressed has a name, and the keys are told', async () => {
  const { page } = await demo('sketch');
  const nameless = await page.$$eval('button, input', (all) => all
    .filter((one) => !(one.getAttribute('aria-label') || one.textContent.trim() || one.labels?.length)).map((one) => one.outerHTML));
  assert.deepEqual(nameless, []);
  await page.keyboard.press('?');
  assert.ok(await page.isVisible('#help'));
  await page.keyboard.press('Escape');
  await page.click('#theme');
  assert.equal(await page.getAttribute('html', 'data-theme'), 'dark');
});

test('a double click edits a text, and one undo brings the old text back', async () => {
  const { page } = await demo('none');
  const write = async (text) => {
    await page.mouse.dblclick(text === 'first' ? 300 : 310, 300);
    const before = await page.inputValue('textarea.writing:focus');
    await page.fill('textarea.writing', text);
    await page.keyboard.press('Escape');
    return before;
  };
  await page.keyboard.press('v');
  await write('first');
  await shows(person, 1, 1);
  assert.equal(await write('second'), 'first');
  await shows(person, 3, 1);
  await page.keyboard.press('Control+z');
  await shows(person, 5, 1);
  assert.equal(await write(''), 'first');
  await shows(person, 6, 0);
});

/// The drawings as the page shows them, with coordinates in pixels of the screen.
function drawings(page) {
  return page.evaluate(() => {
    const { scene, surface } = window.demo.app;
    const screen = (x, y) => Object.values(surface.toScreen({ x: x / 10, y: y / 10 })).map(Math.round);
    return scene.drawings().map(({ color, size, text, x, y, x0, y0, x1, y1 }) =>
      (text === undefined ? { color, box: [...screen(x0, y0), ...screen(x1, y1)] } : { text, size, at: screen(x, y) }));
  });
}

test('a drawing is resized, nudged, recoloured and copied, and each step can be undone', async () => {
  const { page } = await demo('none');
  const press = async (...keys) => { for (const key of keys) await page.keyboard.press(key); };
  await press('r');
  await drag(page, [200, 200], [400, 300]);
  await shows(person, 1, 1);
  await press('Control+a');
  await drag(page, [410, 310], [510, 410]);
  await press('ArrowRight', 'Shift+ArrowDown');
  await page.click('.color[aria-label=Red]');
  await shows(person, 5, 1);
  const changed = { color: 2, box: [201, 210, 501, 410] };
  assert.deepEqual(await drawings(page), [changed]);
  await page.click('#duplicate');
  await shows(person, 6, 2);
  await press('Control+x');
  await page.mouse.move(700, 400);
  await press('Control+v');
  await shows(person, 8, 2);
  assert.deepEqual(await drawings(page), [changed, { color: 2, box: [550, 300, 850, 500] }]);
  await press(...Array(7).fill('Control+z'));
  await shows(person, 15, 1);
  assert.deepEqual(await drawings(page), [{ color: 0, box: [200, 200, 400, 300] }]);
  assert.deepEqual(person.faults, []);
});

test('changes made offline show at once, and are applied once when the connection is back', async () => {
  const { page } = await demo('none');
  await page.keyboard.press('r');
  await drag(page, [200, 200], [400, 300]);
  await shows(person, 1, 1);
  await page.evaluate(() => window.demo.gateway.stop());
  await page.keyboard.press('Control+a');
  await drag(page, [190, 190], [90, 140], 'Shift');
  await page.keyboard.press('6');
  const changed = [{ color: 5, box: [100, 150, 400, 300] }];
  assert.deepEqual(await drawings(page), changed);
  await page.evaluate(() => window.demo.gateway.start());
  await shows(person, 3, 1);
  assert.deepEqual(await drawings(page), changed);
});

test('the PNG and the SVG show the same picture, and pasted markup stays text', async () => {
  const { page } = await demo('sketch');
  const markup = '<script>alert(1)</script> & "WWWWWWWWWWWWWWWWWWWWWWWW"';
  await page.evaluate((text) => {
    const clipboardData = new DataTransfer();
    clipboardData.setData('text/plain', `${text}\u0001`);
    document.dispatchEvent(new ClipboardEvent('paste', { clipboardData }));
  }, markup);
  await page.keyboard.press('Escape');
  const files = {};
  for (const format of ['png', 'svg']) {
    await page.click('#export-button');
    const [file] = await Promise.all([page.waitForEvent('download'), page.click(`[data-format=${format}]`)]);
    assert.equal(file.suggestedFilename(), `try.${format}`);
    files[format] = await readFile(await file.path());
  }
  assert.ok(files.svg.includes('&lt;script&gt;alert(1)&lt;/script&gt; &amp;'));
  const { ink, different } = await page.evaluate(async (urls) => {
    const images = urls.map((src) => Object.assign(new Image(), { src }));
    await Promise.all(images.map((image) => image.decode()));
    const [png, svg] = images.map((image) => {
      const context = new OffscreenCanvas(images[0].width, images[0].height).getContext('2d');
      context.drawImage(image, 0, 0, images[1].width * 2, images[1].height * 2);
      return context.getImageData(0, 0, images[0].width, images[0].height).data;
    });
    return { ink: png.filter((value) => value < 160).length, different: png.filter((value, at) => Math.abs(value - svg[at]) > 128).length };
  }, [`data:image/png;base64,${files.png.toString('base64')}`, `data:image/svg+xml;base64,${files.svg.toString('base64')}`]);
  assert.ok(ink > 10_000 && different < ink / 5, `${different} of ${ink} values differ`);
  assert.deepEqual(person.faults, []);
});

test('a title is free text, and an address that cannot be a title is an error', async () => {
  const { page } = await demo('none', { query: 'people=&board=Sprint planning 🚀' });
  assert.equal(await page.textContent('#board-name'), 'Sprint planning 🚀');
  await person.draws(1);
  await shows(person, 1, 1);
  for (const [title, edits] of [['Sprint planning 🎉', 0], ['Sprint planning 🚀', 1]]) {
    await page.click('#board');
    await page.fill('#open-name', title);
    await page.keyboard.press('Enter');
    await shows(person, edits, edits);
  }
  await page.goto(`${origin}/demo.html?people=&board=Sprint%F0%9F`);
  await page.getByText('The link may be damaged.').waitFor();
});

test('people without room for an avatar are counted', async () => {
  const { page } = await demo('none', { query: 'board=try&people=A,B,C,D,E,F,G' });
  await person.sees(8);
  assert.deepEqual(await page.locator('.person').allTextContents(), ['Y', 'A', 'B', 'C', 'D', 'E', '+2']);
});

test('axe finds nothing serious on the board, wide or narrow', async () => {
  const { page } = await demo('sketch');
  await page.keyboard.press('Control+a');
  await page.waitForSelector('#selection');
  const problems = await accessibilityProblems(page);
  for (const opener of ['#export-button', '#help-button', '#history']) {
    await page.click(opener);
    problems.push(...(await accessibilityProblems(page)));
    await page.keyboard.press('Escape');
  }
  await page.setViewportSize({ width: 390, height: 844 });
  problems.push(...(await accessibilityProblems(page)));
  await page.click('#board');
  problems.push(...(await accessibilityProblems(page)));
  assert.deepEqual(problems, []);
});

test('a board whose log lost its tail is read again, without the snapshot that holds the lost edits', async () => {
  const { page } = await demo(210);
  const hasSnapshot = () => page.evaluate(() => window.demo.gateway.room('try').caches.get('snapshot').entries.size > 1);
  await until('a snapshot', hasSnapshot);
  await page.evaluate(() => window.demo.gateway.room('try').streams.get('edits').truncate(150));
  await shows(person, 150, 150);
  await until('the snapshot to go', async () => !(await hasSnapshot()));
});
