/**
 * Follows the drills of docs/operate/disaster-recovery.md from the page itself. The test does only what
 * the page's text asks of the reader: it waits for points, copies a time, and presses Ctrl-C.
 */
import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { processClock } from '../../../src/runtime/clock.js';
import { pollUntil } from '../../../src/runtime/retry.js';
import {
  matchesPromise,
  parseBlocks,
  Reader,
  splitSession,
  type PageCommand,
  type Terminal,
} from '../support/page-examples.js';

const page = readFileSync(join(projectRoot, 'docs/operate/disaster-recovery.md'), 'utf8');
const timePattern = /\d{4}-\d\d-\d\dT[\d:.]+Z/g;

/** These parts of the output differ between runs. */
const varyingParts: readonly RegExp[] = [
  /(?<=point )\d+|^ \d+(?= +\d{4}-)/gm,
  timePattern,
  /(?<=revision )\d{16}/g, // After a promotion, revisions come from the clock.
  /\d{8}-\d{6}-\d{3}-\w+|(?<=local\/)\w+/g, // A backup's name, and a cluster's identity.
  /(?<=waited for |and is )[\d,.]+ \w+/g,
  /[\d.]+ (B|KiB)\b/g,
];

const mask = (text: string): string =>
  varyingParts.reduce((masked, part) => masked.replace(part, '*'), text);

const matches = (output: string, promised: string): boolean =>
  matchesPromise(mask(output), mask(promised));

describe('docs/operate/disaster-recovery.md', function () {
  this.timeout(300_000);
  let reader: Reader;
  /** The commands that run until Ctrl-C, by their first word after `quorate`. */
  const running = new Map<string, Terminal>();
  /** The output of the last command that has ended. */
  let lastOutput = '';
  /** A section runs to its end, so that one failure lists all outdated outputs of the page. */
  const differences: string[] = [];

  before(async () => {
    reader = await Reader.create();
    await followSection('Set up the drills');
  });
  after(() => reader.close());

  /**
   * Waits for the second new point, because the cut of the first may have begun before this call, and
   * then for `idlePoints` more.
   */
  async function waitForFreshPoint(idlePoints: number): Promise<void> {
    const log = new PointLog(new DirectoryStore(join(reader.directory, 'backups')));
    const fresh = ((await log.list()).numbers.at(-1) ?? 0) + 2 + idlePoints;
    const polling = { intervalMs: 100, timeoutMs: 120_000 };
    const isStored = await pollUntil(processClock, polling, () => log.has(fresh));
    expect(isStored, `point ${fresh} is stored`).to.equal(true);
  }

  /** Returns the time in the row of the listing that precedes the first row with deletes. */
  function findTimeBeforeDelete(): string {
    const rows = lastOutput.split('\n').map((line) => line.trim().split(/\s+/));
    const deleteRow = rows.findIndex(([, , , deleted]) => Number(deleted) > 0);
    return rows[deleteRow - 1]?.[1] ?? expect.fail(lastOutput);
  }

  async function losePrimary(): Promise<void> {
    for (const name of ['backup', 'dev']) {
      const terminal = running.get(name) ?? expect.fail(`quorate ${name} is not running`);
      terminal.pressCtrlC();
      await terminal.closed;
    }
  }

  async function runCommand({ command, output }: PageCommand): Promise<void> {
    const [, variable, value] = /^export (\w+)=(.*)$/.exec(command) ?? [];
    if (variable !== undefined) {
      reader.env[variable] = value;
      return;
    }
    if (command.includes(' promote ')) await losePrimary();
    const terminal = reader.start(command.replace(timePattern, findTimeBeforeDelete));
    const [, service] =
      /quorate (dev|server|backup(?= run)|standby(?= follow))/.exec(command) ?? [];
    if (service !== undefined) {
      running.set(service, terminal);
      await terminal.read((printed) => matches(printed, `${output}...`));
      return;
    }
    lastOutput = await terminal.expectEnd('...');
    if (!matches(lastOutput, output)) differences.push(`${command} printed:\n${lastOutput}`);
    // A reader types slowly enough for a point to separate the delete from the other writes.
    if (/quorate (put order:2|del) /.test(command)) await waitForFreshPoint(0);
    // The listing on the page has a point without writes before the delete.
    if (command.includes('quorate put user:2 ')) await waitForFreshPoint(1);
  }

  async function followSection(title: string): Promise<void> {
    const section = page.split(/^## /m).find((text) => text.startsWith(`${title}\n`));
    const blocks = parseBlocks(reader.replacePorts(section ?? expect.fail(title)));
    for (const { text } of blocks) for (const each of splitSession(text)) await runCommand(each);
    if (differences.length > 0) expect.fail(differences.splice(0).join('\n'));
  }

  it('brings back a deleted prefix, and keeps the later writes', async () => {
    await followSection('Undo a delete');
    expect(lastOutput).to.equal('book\n');
  });

  it('serves the keys of a lost primary from the promoted standby, whose agent exits', async () => {
    await followSection('Lose the primary');
    expect(await running.get('standby')?.closed).to.equal(0);
  });
});
