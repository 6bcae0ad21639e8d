// Runs every command that the console can show. A new command or option fails here until a scene below shows it.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { callSites, mentions, recordCommands, sitesOf } from './call_sites.mjs';
import { as, begin, complaints, end, failJobs, felixctl, setEditing, shell, visit } from './console.mjs';

/// This page shows a command of Apache Kafka, which tests/adapters/kafka/test_java_tools.py runs.
const KAFKA_PAGE = 'views/kafka.js:';
let page;

const fill = (values) => async () => {
  for (const [name, value] of Object.entries(values)) await page.fill(`[name=${name}]`, value);
};
const choose = (label, value) => () => page.selectOption(`select[aria-label="${label}"]`, value);
const click = (selector) => () => page.locator(selector).first().click();
const see = (selector) => () => page.waitForSelector(selector);
const ask = (name) => async () => {
  await page.getByRole('button', { name, exact: true }).click();
  await page.waitForSelector('dialog');
};

/// Each scene opens a view, takes its steps, and runs what the open dialog or else the page shows, in the order given.
/// A command that follows changes is stopped at its first output, which `provoke` causes if the command needs that.
const SCENES = [
  { view: 'bare/streams' },
  { view: 'bare/caches' },
  { view: 'bare/streams/orders' },
  ...['overview', 'streams', 'caches', 'groups', 'pipelines', 'cluster', 'accounts'].map((name) => ({ view: `default/${name}` })),
  { view: 'access' },
  { view: 'default/new-stream', steps: [fill({ name: 'made', shards: '2', retention_age: '7d', retention_size: '1GiB', max_record_size: '2MiB', replication: '1' }), choose('Old records', 'compact_delete'), choose('Flush to disk', 'on_commit'), choose('Records without a key', 'true'), choose('Acknowledge when', 'Leader')] },
  { view: 'default/new-cache', steps: [fill({ name: 'made' }), choose('Storage', 'false')] },
  { view: 'default/streams/made/settings' },
  { view: 'default/streams/made/settings', steps: [fill({ retention_age: '', max_record_size: '3MiB' }), ask('Save')] },
  { view: 'default/streams/made/settings', steps: [ask('Delete stream')] },
  { view: 'default/caches/made/settings', steps: [ask('Delete cache')] },
  { view: 'default/streams/jobs/publish', steps: [fill({ key: 'k', headers: 'a=b', value: 'job' })] },
  { view: 'default/streams/jobs/publish', steps: [fill({ value: 'job' }), ask('Publish')] },
  { view: 'default/streams/jobs' },
  { view: 'default/streams/jobs?from=earliest&q=job', steps: [see('table.records')] },
  { view: 'default/streams/jobs?from=-1h&q=job&shard=0&in=value', steps: [see('table.records')] },
  // While no page of records has been read, the command is not yet narrowed to its offsets.
  { view: 'default/streams/jobs?shard=0&from=999999' },
  { view: 'default/streams/jobs/tail?shard=0&from=earliest' },
  ...['groups', 'scheduled', 'transactions'].map((tab) => ({ view: `default/streams/jobs/${tab}` })),
  { view: 'default/streams/lonely/groups' },
  { view: 'default/caches/config?prefix=t&after=t&key=theme', steps: [fill({ value: 'blue', ttl: '600' }), see('.details table')] },
  { view: 'default/caches/config?key=new', steps: [fill({ value: 'one' }), ask('Set if absent')] },
  { view: 'default/caches/config?key=new', steps: [ask('Remove')] },
  { view: 'default/caches/config/watch?prefix=t', provoke: () => felixctl(['cache', 'put', 'config', 'theme', 'red']) },
  { view: 'default/caches/config/settings' },
  { view: 'default/caches/config/counters?key=hits', steps: [ask('Add')] },
  { view: 'default/caches/config/counters?prefix=h&after=h&key=hits' },
  ...['running', 'retrying?after=0/0'].map((tab) => ({ view: `default/groups/slow/billing/${tab}` })),
  ...['Retry now', 'Cancel job'].map((action) => ({ view: 'default/groups/slow/billing/retrying', steps: [ask('Open job 0/0'), ask(action), see('dialog .command-text')] })),
  ...['Pause', 'Resume'].map((action) => ({ view: 'default/groups/slow/billing', steps: [ask(action)] })),
  { view: 'default/streams/jobs/scheduled', steps: [ask('Run now')] },
  { view: 'default/groups/jobs/billing/members' },
  { view: 'default/groups/jobs/billing/policy' },
  { view: 'default/groups/jobs/billing/policy', steps: [fill({ attempts: '2' }), ask('Save')] },
  { view: 'default/groups/jobs/billing/policy', steps: [ask('Reset')] },
  ...['', '?q=job&shard=0', '?q=a&in=key', '?q=-card&in=reason', '?q=job&in=value'].map((query) => ({ view: `default/groups/jobs/billing/letters${query}` })),
  { view: 'default/groups/jobs/billing/letters?shard=0', steps: [click('.pick input'), ask('Discard')] },
  { view: 'default/groups/jobs/billing/letters', steps: [click('button:has-text("Select all")'), ask('Redrive')] },
  { view: 'default/groups/jobs/billing', steps: [choose('Shards', '1')] },
  { view: 'default/groups/jobs/billing?to=latest', steps: [click('button:text("Dry run")'), ask('Apply')] },
];

before(async () => {
  await begin({ brokers: 1 });
  await felixctl(['namespace', 'create', 'bare']);
  await felixctl(['stream', 'create', 'lonely']);
  await felixctl(['pub', 'lonely', 'one']);
  await felixctl(['stream', 'create', 'jobs', '--shards', '2', '--routing', 'modulo']);
  // One key for each shard.
  for (const key of ['a', 'b']) await felixctl(['pub', 'jobs', '--key', key], 'job 1\njob 2\n');
  await felixctl(['group', 'policy', 'jobs', 'billing', '--attempts', '1']);
  await failJobs('jobs', 'billing', 4);
  await felixctl(['pub', 'jobs', 'later', '--in', '1h']);
  await felixctl(['stream', 'create', 'slow']);
  await felixctl(['pub', 'slow', 'one']);
  await felixctl(['group', 'poll', 'slow', 'billing', '--shard', '0']);
  await felixctl(['group', 'nack', 'slow', 'billing', '--shard', '0', '0', '--delay', '1h']);
  await felixctl(['cache', 'put', 'config', 'theme', 'dark']);
  await felixctl(['cache', 'create', 'pipelines']);
  await felixctl(['cache', 'put', 'pipelines', 'big/1', JSON.stringify({ pipeline: 'big', instance: '1', updated_at_ms: Date.now(), partitions: [] })]);
  page = await as('Ada', '/console/access');
  await recordCommands(page);
  await page.reload();
  await setEditing(page, true);
});

after(end);

async function paste(line, provoke) {
  const follows = /^felixctl (sub|group consume|cache watch(?!.* --count)) /.test(line);
  const hasOutput = async (stdout) => {
    if (stdout === '') await provoke?.();
    return stdout !== '';
  };
  // A worker needs `--ack` here, because its output is a pipe and not a terminal.
  const { status, stderr } = await shell(`set -e; ${line}${line.startsWith('felixctl group consume') ? ' --ack auto' : ''}`, follows ? hasOutput : undefined);
  return status === 0 ? [] : [`${line}\nended with ${status}: ${stderr}`];
}

test('every command and option that the console can show is shown here, and succeeds in a shell', async () => {
  const ran = [];
  const failures = [];
  for (const { view, steps = [], provoke } of SCENES) {
    await visit(page, view);
    for (const step of steps) await step();
    const scope = (await page.locator('dialog').count()) > 0 ? 'dialog' : 'main';
    const lines = await page.locator(`${scope} .command-text:visible`).allTextContents();
    assert.ok(lines.length > 0, `${view} shows no command`);
    if (scope === 'dialog') await page.keyboard.press('Escape');
    for (const line of lines) failures.push(...(await paste(line, provoke)));
    ran.push(...lines);
  }
  assert.deepEqual(failures, []);
  const covered = await sitesOf(page, ran);
  assert.ok(covered.size > 0);
  assert.deepEqual(callSites().filter((site) => !covered.has(site) && !site.startsWith(KAFKA_PAGE)), []);
  assert.deepEqual(complaints, []);
});

test('every command that a sentence of the console names exists, with its options', async () => {
  assert.ok(mentions().includes('felixctl transaction abort'));
  for (const mention of mentions()) {
    const [command] = mention.split(/ (?=--|[A-Z])/);
    const { status, stdout, stderr } = await shell(`${command} --help`);
    assert.equal(status, 0, `${mention}: ${stderr}`);
    for (const flag of mention.match(/--[\w-]+/g) ?? []) assert.match(stdout, new RegExp(`${flag}\\s`), mention);
  }
});
