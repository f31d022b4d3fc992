/** Runs `quorate server --instances` as a service manager would, and reads its log. */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { freePortBlock } from '../../../src/testing/ports.js';
import { quorate } from './quorate-command.js';

const waitMsMax = 60_000;

/** Finds a client port such that all ports of two instances are free. */
export function freeHostPort(): Promise<number> {
  return freePortBlock([-21, -17, 0, 1, 2, 4, 5, 6]);
}

export const at = (port: number): string => `127.0.0.1:${port}`;

export class HostService {
  /** The log output since the last start. */
  log = '';
  readonly port: number;
  readonly directory: string;
  private readonly args: readonly string[];
  private child: ChildProcess | undefined;
  private closed: Promise<unknown[]> = Promise.resolve([]);

  constructor(port: number, directory: string, args: readonly string[]) {
    this.port = port;
    this.directory = directory;
    this.args = [
      'server',
      '--cluster-id',
      'hosts',
      '--data-directory',
      directory,
      ...args,
      ...['client', 'peer', 'http'].flatMap((name, n) => [`--${name}-address`, at(port + n)]),
    ];
  }

  start(instances?: number): this {
    const count = instances === undefined ? [] : ['--instances', String(instances)];
    this.log = '';
    this.child = spawn(process.execPath, [quorate, ...this.args, ...count]);
    this.child.stderr?.on('data', (piece: Buffer) => (this.log += piece.toString()));
    this.closed = once(this.child, 'close');
    return this;
  }

  /**
   * Returns the exit code. This also waits for all instances, because they hold the same pipes
   * open.
   */
  async ended(signal?: NodeJS.Signals): Promise<unknown> {
    if (signal !== undefined) this.child?.kill(signal);
    return (await this.closed)[0];
  }

  async until(what: string, holds: () => Promise<boolean> | boolean): Promise<void> {
    const deadline = Date.now() + waitMsMax;
    while (!(await holds())) {
      if (Date.now() > deadline) throw new Error(`waited in vain for ${what}:\n${this.log}`);
      await sleep(50);
    }
  }

  logs(text: RegExp): Promise<void> {
    return this.until(String(text), () => text.test(this.log));
  }

  /** Waits until the instance serves, and returns the id of its first process. */
  async serves(instance: number): Promise<number> {
    const line = new RegExp(`"pid":(\\d+),"msg":"instance ${instance} serves"`);
    await this.logs(line);
    return Number(line.exec(this.log)?.[1]);
  }
}
