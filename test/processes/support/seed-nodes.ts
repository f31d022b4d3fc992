/** Runs `quorate server --seeds` processes with the same command, as a service manager would. */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { messageOf } from '../../../src/runtime/errors.js';
import { NodeProcesses } from '../../../src/testing/node-processes.js';
import { at, freeHostPort } from './host-service.js';
import { warmHosts } from './node-hosts.js';
import { quorate } from './quorate-command.js';

const waitMsMax = 60_000;

/** Nodes are numbered from 0, whatever ids they get. */
export class SeedNodes {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate-seeds-'));
  readonly processes = new NodeProcesses(this.directory, warmHosts);
  /** The client port of each node. */
  private ports: number[] = [];
  private readonly clusterId: string;

  constructor(clusterId = 'prod') {
    this.clusterId = clusterId;
  }

  /** Gives `count` nodes new addresses. */
  async choosePorts(count: number): Promise<void> {
    this.ports = [];
    while (this.ports.length < count) this.ports.push(await freeHostPort());
  }

  /** Returns the client address, or with an offset of 1 the peer address. */
  address(node: number, offset = 0): string {
    return at((this.ports[node] ?? 0) + offset);
  }

  /** Returns the option that lists the first `count` nodes as seeds. */
  seeds(count: number): readonly string[] {
    return ['--seeds', this.ports.slice(0, count).map(at).join()];
  }

  start(node: number, flags: readonly string[], program = [quorate, 'server']): void {
    const ports = ['client', 'peer', 'http'].flatMap((name, offset) => [
      `--${name}-address`,
      this.address(node, offset),
    ]);
    const own = [
      '--cluster-id',
      this.clusterId,
      '--data-directory',
      this.dataDirectory(node),
      ...ports,
    ];
    rmSync(this.logFile(node), { force: true });
    this.processes.start(node, {
      argv: [process.execPath, ...program, ...own, ...flags],
      env: process.env,
      logFile: this.logFile(node),
      detached: false,
    });
  }

  async kill(...nodes: readonly number[]): Promise<void> {
    await Promise.all(nodes.map((node) => this.processes.stop(node, 'SIGKILL')));
  }

  async wipe(...nodes: readonly number[]): Promise<void> {
    await this.kill(...nodes);
    for (const node of nodes) rmSync(this.dataDirectory(node), { recursive: true });
  }

  dataDirectory(node: number): string {
    return join(this.directory, `node-${node}`);
  }

  /** Returns the node's log since its last start. */
  readLog(node: number): string {
    return readFileSync(this.logFile(node), 'utf8');
  }

  /** Returns the status and body of an HTTP reply, such as "200 ok". */
  async get(node: number, path: string): Promise<string> {
    const reply = await fetch(`http://${this.address(node, 2)}${path}`);
    return `${reply.status} ${await reply.text()}`;
  }

  async ready(...nodes: readonly number[]): Promise<void> {
    for (const node of nodes) await this.shows(node, '/readyz', /^200/);
  }

  shows(node: number, path: string, text: RegExp): Promise<void> {
    return this.until(node, text, () => this.get(node, path));
  }

  logs(node: number, text: RegExp): Promise<void> {
    return this.until(node, text, () => Promise.resolve(this.readLog(node)));
  }

  /** Waits until `read` returns matching text, and otherwise fails with the log of `node`. */
  async until(node: number, text: RegExp, read: () => Promise<string>): Promise<void> {
    const deadline = Date.now() + waitMsMax;
    for (;;) {
      const found = await read().catch(messageOf);
      if (text.test(found)) return;
      if (Date.now() > deadline)
        throw new Error(`never ${String(text)}, but ${found.slice(0, 500)}\n${this.readLog(node)}`);
      await sleep(50);
    }
  }

  async close(): Promise<void> {
    await this.processes.stopAll('SIGKILL');
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
  }

  private logFile(node: number): string {
    return join(this.directory, `node-${node}.log`);
  }
}
