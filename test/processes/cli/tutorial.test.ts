/**
 * Follows docs/tutorial.md from the page itself. Besides its `console` blocks, a `js` block is a file
 * that the reader saves, and a `text` block is further output of the newest command that still runs,
 * in which "^C" marks where the reader stops it.
 */
import { expect } from 'chai';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  matchesPromise,
  Reader,
  splitSession,
  type PageCommand,
  type Terminal,
} from '../support/page-examples.js';

/** The events of different shards have no order, so the lines of a watch are compared sorted. */
const sortLines = (text: string): string => text.split('\n').sort().join('\n');

describe('docs/tutorial.md', function () {
  this.timeout(180_000);
  let reader: Reader;
  /** The commands that run until Ctrl-C, oldest first. */
  const running: Terminal[] = [];
  /** The output of all commands so far. */
  let transcript = '';

  before(async () => {
    reader = await Reader.create();
  });
  after(() => reader.close());

  /** Kills the node that the last `slot show` named as the leader, as the page tells the reader to. */
  function killLeader(): void {
    const [, node] = [...transcript.matchAll(/leader node (\d)/g)].at(-1) ?? [];
    const [, pid] = new RegExp(`^ ${node} +(\\d+) +127`, 'm').exec(transcript) ?? [];
    expect(pid, transcript).to.be.a('string');
    process.kill(Number(pid), 'SIGKILL');
  }

  async function readPromised(terminal: Terminal, promised: string): Promise<string> {
    return terminal.read(
      (output) =>
        matchesPromise(output, promised) ||
        (promised.includes('(revision') && matchesPromise(sortLines(output), sortLines(promised))),
    );
  }

  async function runCommand({ command, output }: PageCommand): Promise<void> {
    const [, name, value] = /^export (\w+)=(.*)$/.exec(command) ?? [];
    if (name !== undefined) reader.env[name] = value;
    else if (command.startsWith('kill -9 ')) killLeader();
    else if (output.includes('Ctrl-C')) {
      const terminal = reader.start(command);
      running.push(terminal);
      transcript += await readPromised(terminal, output);
    } else transcript += await reader.start(command).expectEnd(output);
  }

  async function stopNewestCommand(text: string): Promise<void> {
    const [before = '', after = ''] = text.split('^C\n');
    const terminal = running.pop() ?? expect.fail('no command is running');
    transcript += await readPromised(terminal, before);
    terminal.pressCtrlC();
    transcript += await terminal.expectEnd(after);
  }

  it('prints what the page promises, from the first key to a split and a killed leader', async () => {
    for (const { language, text } of reader.readBlocks('tutorial.md')) {
      if (language === 'console') for (const each of splitSession(text)) await runCommand(each);
      else if (language === 'text') await stopNewestCommand(text);
      else if (language === 'js')
        writeFileSync(join(reader.directory, /^\/\/ (\S+)/.exec(text)?.[1] ?? ''), text);
      // The only other block installs the project, which has happened before any test runs.
      else expect(text).to.equal('npm ci\n');
    }
    expect(transcript).to.match(/all slots have moved[^]*each applied once\n[^]*SIGKILL[^]*^ok: /m);
  });
});
