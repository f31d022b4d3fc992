/**
 * A cluster of node processes on this machine: for `quorate dev`, the demo, the tests and the
 * benchmark. Every node is a real process with its own data directory and ports.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { mkdirSync, openSync, closeSync, readFileSync } from 'node:fs';
import { extname, join } from 'node:path';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import type { StatusReply } from '../../proto/messages.js';
import { QuorateClient } from '../client/index.js';
import { decodeClusterLevel, supportedClusterLevel } from '../config/level.js';
import { slotCount } from '../slots/slot.js';
import { freePorts, host, isPortFree } from './ports.js';

/** Each node takes up to four ports in a row: client, peer, HTTP, plain Redis; nodes are ten apart. */
const portStep = 10;
/** From the client port down to the one for Redis Cluster, as nodes choose it themselves: between those of others. */
const redisDistance = 21;
const pollMs = 50;
/** The server's entry beside this file, compiled or not. */
export const ownProgram = join(import.meta.dirname, `../main${extname(import.meta.filename)}`);
/** Variables that are for `quorate` in this shell; nodes would take them for theirs. */
const ofClients = { QUORATE_TLS: undefined, QUORATE_TLS_NAME: undefined };
/** Level of errors in the nodes' logs (pino). */
const errorLevel = 50;

export interface LocalNode {
  readonly node: number;
  readonly clientAddress: string;
  readonly peerAddress: string;
  readonly httpAddress: string;
  /** For clients of Redis Cluster; undefined: they cannot connect. */
  readonly redisAddress: string | undefined;
  /** For Redis clients without cluster mode. */
  readonly redisPlainAddress: string | undefined;
  readonly directory: string;
  /** What the process wrote to standard error: its log. */
  readonly logFile: string;
  /** Not one of the first nodes: it joined them. */
  readonly joins: boolean;
}

export interface LocalClusterOptions {
  readonly nodes: number;
  /** Data directories go below it; created if missing. */
  readonly directory: string;
  /** First client port; 0: any free ports. */
  readonly basePort: number;
  /** 1 if absent. */
  readonly shards?: number;
  /** Replicas of each shard; as many as there are nodes, up to 3, if absent. */
  readonly replicas?: number;
  /** Options for every node, by flag: { 'tick-ms': '10' }. With `tls` this program uses the same folder. */
  readonly flags?: Readonly<Record<string, string>>;
  /** Each node has ports for Redis clients, too, if they are free. */
  readonly redis?: boolean;
  /** Redis addresses of node 1 in the place of those that follow from the ports. */
  readonly firstRedis?: Partial<Pick<LocalNode, 'redisAddress' | 'redisPlainAddress'>>;
  /** Until it serves; 30 s if absent. Many shards take longer. */
  readonly startMsMax?: number;
  /** More arguments for node itself, e.g. --cpu-prof. */
  readonly execArguments?: readonly string[];
  /** The server's entry; this program's own if absent. */
  readonly program?: string;
  /** Beside this process's own. */
  readonly environment?: Readonly<Record<string, string | undefined>>;
}

/** Chooses ports and a directory. */
async function prepareNode(
  options: LocalClusterOptions,
  node: number,
  joins: boolean,
): Promise<LocalNode> {
  const base = options.basePort === 0 ? 0 : options.basePort + (node - 1) * portStep;
  const ports =
    base === 0 ? await freePorts(5) : [base, base + 1, base + 2, base - redisDistance, base + 3];
  const directory = join(options.directory, `node-${node}`);
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const [client, peer, http, ...redis] = ports.map((port) => `${host}:${port}`);
  // Clusters of an earlier version may run beside something that has these ports.
  const areFree = await Promise.all(ports.slice(3).map(isPortFree));
  const [redisAddress, redisPlainAddress] = redis.map((address, at) =>
    options.redis === true && areFree[at] === true ? address : undefined,
  );
  return {
    node,
    clientAddress: client ?? '',
    peerAddress: peer ?? '',
    httpAddress: http ?? '',
    redisAddress,
    redisPlainAddress,
    ...(node === 1 && options.firstRedis),
    directory,
    logFile: join(options.directory, `node-${node}.log`),
    joins,
  };
}

/** A node has stopped by itself. The message has its reason: what it logged last. */
export class NodeStopped extends Error {
  override readonly name = 'NodeStopped';
}

/** Throws NodeStopped when a node stops by itself. */
export class LocalCluster {
  readonly nodes: LocalNode[];
  /** The server's entry that nodes are started with from now on: another release, to upgrade node by node. */
  program: string;
  private readonly options: LocalClusterOptions;
  private readonly processes = new Map<number, ChildProcess>();
  private readonly client: QuorateClient;

  private constructor(nodes: LocalNode[], options: LocalClusterOptions) {
    this.nodes = nodes;
    this.program = options.program ?? ownProgram;
    this.options = options;
    const { tls } = options.flags ?? {};
    const endpoints = nodes.map((node) => node.clientAddress);
    this.client = new QuorateClient({ endpoints, ...(tls !== undefined && { tls }) });
  }

  /** Starts every node and makes a cluster of them, if they are none yet; resolves when it serves. */
  static async start(options: LocalClusterOptions): Promise<LocalCluster> {
    const cluster = await LocalCluster.prepare(options);
    const taken = await cluster.findTakenPort();
    for (const { node } of cluster.nodes) cluster.startNode(node);
    try {
      const stopped = cluster.untilStopped();
      // Who has the port would answer for the node. The node itself stops, and knows best why.
      await (taken === undefined ? Promise.race([cluster.init(), stopped]) : stopped);
      await cluster.waitUntilReady(options.startMsMax ?? 30_000);
    } catch (error) {
      try {
        // A node that has stopped says why; what the others say of it is less.
        cluster.assertRunning();
      } finally {
        await cluster.stop();
      }
      throw error;
    }
    return cluster;
  }

  /** The first port of a node that another process listens on. */
  private async findTakenPort(): Promise<number | undefined> {
    for (const { clientAddress, peerAddress, httpAddress } of this.nodes) {
      for (const address of [clientAddress, peerAddress, httpAddress]) {
        const port = Number(address.split(':').at(-1));
        if (!(await isPortFree(port))) return port;
      }
    }
    return undefined;
  }

  /** Rejects with NodeStopped when the first node stops by itself. */
  private async untilStopped(): Promise<void> {
    await Promise.race([...this.processes.values()].map((child) => once(child, 'exit')));
    this.assertRunning();
  }

  private async init(): Promise<void> {
    const { nodes, shards = 1, replicas = Math.min(nodes, 3), startMsMax = 30_000 } = this.options;
    // On a busy machine a process may take longer to start than a call may wait.
    await this.waitFor('the nodes answer', startMsMax, async () => {
      const replies = await Promise.all(this.nodes.map(({ node }) => this.status(node)));
      return replies.every((reply) => reply !== undefined);
    });
    const before = await this.client.topology({ timeoutMs: 30_000 });
    if (before.version > 0) return;
    await this.client.initCluster({ shards, replicas }, { timeoutMs: 30_000 });
  }

  /** Raises the level of a cluster whose data an older program has left. Rejects with KvError. */
  async upgrade(): Promise<void> {
    const { level } = await this.client.topology();
    if (decodeClusterLevel(level) >= supportedClusterLevel) return;
    await this.client.changeCluster({ kind: 'setLevel', level: supportedClusterLevel });
  }

  /** Chooses ports and directories, and starts nothing. */
  static async prepare(options: LocalClusterOptions): Promise<LocalCluster> {
    const nodes: LocalNode[] = [];
    for (let node = 1; node <= options.nodes; node++) {
      nodes.push(await prepareNode(options, node, false));
    }
    return new LocalCluster(nodes, options);
  }

  /**
   * One more node, which joins the running cluster and is given the next id. Resolves when its process
   * runs; it serves a little later.
   */
  async addNode(extraFlags: Readonly<Record<string, string>> = {}): Promise<LocalNode> {
    const added = await prepareNode(this.options, this.nodes.length + 1, true);
    this.nodes.push(added);
    this.startNode(added.node, extraFlags);
    return added;
  }

  get endpoints(): readonly string[] {
    return this.nodes.map((node) => node.clientAddress);
  }

  node(id: number): LocalNode {
    const found = this.nodes.find((node) => node.node === id);
    if (found === undefined)
      throw new RangeError(`no node ${id}: the cluster has ${this.nodes.length} nodes`);
    return found;
  }

  pid(id: number): number | undefined {
    return this.processes.get(id)?.pid;
  }

  /** Starts the process of a node; its data directory is as it was left. */
  startNode(
    id: number,
    extraFlags: Readonly<Record<string, string>> = {},
    extraEnvironment: Readonly<Record<string, string>> = {},
  ): ChildProcess {
    const { environment } = this.options;
    const node = this.node(id);
    const log = openSync(node.logFile, 'a');
    const child = spawn(
      process.execPath,
      [
        ...(this.options.execArguments ?? process.execArgv),
        this.program,
        ...this.argumentsOf(node, extraFlags),
      ],
      {
        stdio: ['ignore', 'ignore', log],
        env: {
          ...process.env,
          ...ofClients,
          ...redisOptions(node),
          ...environment,
          ...extraEnvironment,
        },
      },
    );
    closeSync(log);
    this.processes.set(id, child);
    return child;
  }

  /** SIGKILL: no chance to flush or say goodbye. Resolves when the process is gone. */
  kill(id: number): Promise<void> {
    return this.end(id, 'SIGKILL');
  }

  /** SIGTERM: the node hands over and closes. Resolves when the process is gone. */
  terminate(id: number): Promise<void> {
    return this.end(id, 'SIGTERM');
  }

  /** Stops every process that still runs, gently first. */
  async stop(): Promise<void> {
    await Promise.all([...this.processes.keys()].map((id) => this.terminate(id)));
    this.client.close();
  }

  async status(id: number): Promise<StatusReply | undefined> {
    try {
      return await this.client.status(this.node(id).clientAddress, { timeoutMs: 2000 });
    } catch {
      // Not up (yet, or any more): that is an answer here.
      return undefined;
    }
  }

  /** The node that leads a group, as it says itself; undefined while there is none. */
  async leader(group: number): Promise<number | undefined> {
    const replies = await Promise.all(this.nodes.map((node) => this.status(node.node)));
    let best: { node: number; term: number } | undefined;
    for (const reply of replies) {
      const found = reply?.groups.find(
        (status) => status.groupId === group && status.role === 'leader',
      );
      if (reply === undefined || found === undefined) continue;
      if (best === undefined || found.term > best.term)
        best = { node: reply.nodeId, term: found.term };
    }
    return best?.node;
  }

  /** Waits until `done` says so. Rejects at the deadline with `what` and each node's state. */
  async waitFor(what: string, timeoutMs: number, done: () => Promise<boolean>): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    while (!(await done())) {
      this.assertRunning();
      if (performance.now() > deadline) {
        throw new Error(`timed out after ${timeoutMs} ms: ${what}\n${await this.describe()}`);
      }
      await sleep(pollMs);
    }
  }

  /** Every running node answers, every group has a leader, and the leaders have all slots. */
  waitUntilReady(timeoutMs: number): Promise<void> {
    return this.waitFor('cluster ready', timeoutMs, async () => {
      const replies = await Promise.all([...this.processes.keys()].map((id) => this.status(id)));
      const groups = replies.flatMap((reply) => reply?.groups ?? []);
      const leading = groups.filter(({ role }) => role === 'leader');
      const led = new Set(leading.map(({ groupId }) => groupId));
      return (
        replies.every((reply) => reply !== undefined) &&
        groups.every(({ groupId }) => led.has(groupId)) &&
        leading.reduce((sum, { slots }) => sum + slots, 0) === slotCount
      );
    });
  }

  /** The last lines of a node's log. */
  logTail(id: number, lines = 10): string {
    return readFileSync(this.node(id).logFile, 'utf8')
      .trimEnd()
      .split('\n')
      .slice(-lines)
      .join('\n');
  }

  private async end(id: number, signal: NodeJS.Signals): Promise<void> {
    const child = this.processes.get(id);
    this.processes.delete(id);
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return;
    const gone = once(child, 'exit');
    child.kill(signal);
    // A node that does not stop when asked is not waited for longer than this.
    const timer = setTimeout(() => child.kill('SIGKILL'), 10_000);
    await gone;
    clearTimeout(timer);
  }

  /** Throws NodeStopped if a node has stopped by itself. */
  assertRunning(): void {
    const [stopped] = this.stoppedNodes();
    if (stopped !== undefined) throw stopped;
  }

  /** One for each node that has stopped by itself. */
  stoppedNodes(): readonly NodeStopped[] {
    return [...this.processes]
      .filter(([, { exitCode, signalCode }]) => exitCode !== null || signalCode !== null)
      .map(([id, { exitCode, signalCode }]) => {
        const { logFile } = this.node(id);
        const reason = lastError(this.logTail(id, 1)) ?? `its log ends with:\n${this.logTail(id)}`;
        // A signal comes without a word.
        const how = signalCode ?? `exit code ${exitCode}: ${reason}`;
        return new NodeStopped(`node ${id} has stopped, ${how}\nIts log: ${logFile}`);
      });
  }

  private argumentsOf(node: LocalNode, extraFlags: Readonly<Record<string, string>>): string[] {
    const first = this.nodes.filter(({ joins }) => !joins);
    const place: Record<string, string> = node.joins
      ? { join: first.map((member) => member.clientAddress).join(',') }
      : {
          'node-id': String(node.node),
          'initial-cluster': first
            .map((member) => `${member.node}=${member.peerAddress}/${member.clientAddress}`)
            .join(','),
        };
    const flags: Record<string, string> = {
      'cluster-id': 'local',
      'data-directory': node.directory,
      'client-address': node.clientAddress,
      'peer-address': node.peerAddress,
      'http-address': node.httpAddress,
      ...place,
      ...this.options.flags,
      ...extraFlags,
    };
    return Object.entries(flags).flatMap(([name, value]) => [`--${name}`, value]);
  }

  private async describe(): Promise<string> {
    const lines = await Promise.all(
      this.nodes.map(async ({ node }) => {
        const reply = await this.status(node);
        const groups = reply?.groups.map(
          (group) =>
            `group ${group.groupId} ${group.role} term ${group.term} applied ${group.appliedIndex}`,
        );
        return `node ${node}: ${groups?.join('; ') ?? 'no answer'}`;
      }),
    );
    return lines.join('\n');
  }
}

/** The beginning of a command line for a Redis client of the cluster; undefined when none can connect. */
export function redisCommand({ nodes }: LocalCluster): string | undefined {
  const address = nodes.find(({ redisAddress }) => redisAddress !== undefined)?.redisAddress;
  return address && `redis-cli -c -p ${address.split(':').at(-1)}`;
}

/** Options as variables: a program of an earlier version refuses flags that it does not know. */
function redisOptions({
  redisAddress = 'off',
  redisPlainAddress = '',
}: LocalNode): Readonly<Record<string, string>> {
  return { QUORATE_REDIS_ADDRESS: redisAddress, QUORATE_REDIS_PLAIN_ADDRESS: redisPlainAddress };
}

/** What a node said when it gave up; undefined when it ended without a word, or with a crash. */
function lastError(line: string): string | undefined {
  try {
    const fields: unknown = JSON.parse(line);
    if (typeof fields !== 'object' || fields === null || !('msg' in fields)) return undefined;
    return 'level' in fields && fields.level === errorLevel ? String(fields.msg) : undefined;
  } catch {
    return undefined;
  }
}
