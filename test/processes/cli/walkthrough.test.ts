/** The steps of docs/operate/recovery.md, as a newcomer would take them. */
import { expect } from 'chai';
import { spawn, type ChildProcess } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';
import { freePortPrefix } from '../support/page-ports.js';

const section = '## Five nodes on one machine, step by step';

/** Returns all shell commands of the page's section. */
function linesToType(): string {
  const text = readFileSync(join(projectRoot, 'docs/operate/recovery.md'), 'utf8');
  const from = text.indexOf(section);
  const end = text.indexOf('\n## ', from + section.length);
  const blocks = [...text.slice(from, end).matchAll(/```sh\n(.*?)```/gs)];
  return blocks.map(([, lines]) => lines).join('');
}

/** Resolves with the child's exit code, or null if a signal terminated it. */
function exitOf(child: ChildProcess): Promise<number | null> {
  return new Promise((resolve) => {
    child.on('exit', resolve);
  });
}

/**
 * Resolves when the child's output is closed, which happens only after the nodes that it started
 * have exited too.
 */
function closed(child: ChildProcess): Promise<void> {
  return new Promise((resolve) => {
    child.on('close', () => {
      resolve();
    });
  });
}

/** Kills the nodes that the script started, whether or not the script succeeded. */
function killNodes(directory: string): void {
  for (const name of readdirSync(join(directory, 'walk'))) {
    if (!name.endsWith('.pid')) continue;
    const pid = Number(readFileSync(join(directory, 'walk', name), 'utf8'));
    try {
      process.kill(pid, 'SIGKILL');
    } catch {
      // The script has already killed this node.
    }
  }
}

describe('the steps of docs/operate/recovery.md', function () {
  this.timeout(600_000);

  it('start five nodes with 16 shards, kill two and replace one, without losing a record', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-walk-'));
    // The page's paths are relative to a checkout.
    for (const name of ['dist', 'test'])
      symlinkSync(join(projectRoot, name), join(directory, name));
    const script = linesToType().replaceAll('127.0.0.1:74', `127.0.0.1:${await freePortPrefix()}`);
    expect(script).to.include('--bootstrap-shards 16').and.to.include('kill -9');
    const env = { ...process.env, NO_COLOR: '1' };
    const child = spawn('sh', ['-e', '-c', script], { cwd: directory, env });
    let output = '';
    child.stdout.on('data', (piece: Buffer) => (output += piece.toString()));
    child.stderr.on('data', (piece: Buffer) => (output += piece.toString()));
    // The script would wait forever for a repair that never finishes.
    const timer = setTimeout(() => child.kill('SIGKILL'), 540_000);
    const whole = closed(child);
    try {
      const code = await exitOf(child);
      killNodes(directory);
      await whole;
      expect(code, output.slice(-4000)).to.equal(0);
      expect(output).to.match(/1000 records loaded/);
      expect(output).to.match(/every record is there/);
    } finally {
      clearTimeout(timer);
      rmSync(directory, { recursive: true, force: true });
    }
  });
});
