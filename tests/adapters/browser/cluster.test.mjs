// Tests the console on three brokers, one of which is killed.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { accessibilityProblems } from './axe.mjs';
import { as, begin, complaints, end, felixctl, picture, ready, setEditing, visit } from './console.mjs';

let page;

before(async () => {
  await begin({ brokers: 3, moves: false, stretched: false });
  page = await as('Ada', '/console/default/new-stream');
});

after(end);

test('a new stream gets three copies, and the cluster page shows their lag, the disks and then the loss of a broker', async () => {
  await setEditing(page, true);
  await page.fill('input[name=name]', 'payments');
  await page.fill('input[name=shards]', '3');
  await page.click('button:text("Create")');
  await page.waitForURL('**/streams/payments');
  const { replication_factor, consistency } = JSON.parse(await felixctl(['stream', 'info', 'payments', '--json']));
  assert.deepEqual([replication_factor, consistency.toLowerCase()], [3, 'quorum']);
  await felixctl(['pub', 'payments', 'paid']);

  await visit(page, 'default/cluster');
  await page.getByText('All brokers are up').waitFor();
  const badges = (text) => page.locator(`tr:has-text("default/payments") .badge:has-text("${text}")`);
  await badges('in sync').nth(5).waitFor();
  const disks = page.getByText(/^[\d.]+ \w?i?B of [\d.]+ \w?i?B$/);
  await disks.nth(2).waitFor();
  const { disk_free_bytes: free, disk_total_bytes: total } = JSON.parse(await felixctl(['broker', 'info', ready().nodes[0].name, '--json']));
  assert.ok(0 < free && free < total, `${free} of ${total}`);

  await felixctl(['shard', 'pause']);
  await page.waitForSelector('.card-title:has-text("Moves") .badge:text("paused")');

  const lost = ready().nodes.at(-1);
  process.kill(lost.pid, 'SIGKILL');
  await page.locator('main').getByText(`Down: ${lost.name}.`).waitFor();
  await badges('replica down').nth(2).waitFor();
  await badges('in sync').nth(2).waitFor();
  assert.equal(await badges(`${lost.name}: unreachable`).count(), 3);
  assert.equal(await page.textContent('.stat-value'), '2 of 3');
  assert.equal(await disks.count(), 2);
  await picture(page, 'cluster');
  assert.deepEqual(await accessibilityProblems(page), []);
  assert.deepEqual(complaints, []);
});
