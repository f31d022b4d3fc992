/**
 * A script that takes every replica's own history away in turn, as fast as an operator may. A strict
 * watch from before the first step must then still get every change, which `Replay` checks.
 */
import { KiB } from '../../../src/runtime/bytes.js';
import { KvError } from '../../../src/runtime/errors.js';
import { Readiness } from '../../../src/node/readiness.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import type { NodeOperator } from '../node/node-operator.js';
import type { Script } from '../node/node-sim.js';
import { drawNodePlan, type NodePlan } from '../node/plan.js';
import type { NodeWorld, SimNode } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { ChangeLog } from './change-log.js';
import { Replay } from './replay.js';

export const rollingSteps = ['restart', 'replace the disk', 'move the only replica'] as const;
type RollingStep = (typeof rollingSteps)[number];

const keys = { key: 'config/', prefix: true, keysOnly: false };
const waitMsMax = 120_000;

export function planRollingHistory(seed: number, step: RollingStep): NodePlan {
  return {
    ...drawNodePlan(seed),
    nodes: 3,
    shards: 1,
    replication: step === 'move the only replica' ? 1 : 3,
    clients: 1,
    thinkMaxMs: 400,
    links: { delayMinMs: 0.2, delayMaxMs: 5, loss: 0, longHold: 0 },
    logKeptKib: 1,
    historyKib: 16,
    watchRetain: `${keys.key}=7d,64`,
    replaceAfterMs: 300_000,
    isUpgraded: false,
    faults: new Map(),
    operations: new Map(),
  };
}

export class RollingHistory implements Script {
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly step: RollingStep;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  private readonly log: ChangeLog;
  private readonly replay: Replay;

  constructor(world: NodeWorld, operator: NodeOperator, step: RollingStep) {
    this.world = world;
    this.operator = operator;
    this.step = step;
    this.random = new SimRandom(world.plan.seed);
    this.calls = new ClientCalls(world, 960, this.random.split());
    this.log = new ChangeLog(world);
    this.replay = new Replay(this.log, keys);
  }

  onAssembled(node: SimNode): void {
    this.log.follow(node);
    // The copy is slowed down, so that a step which does not wait for it overtakes it.
    const { life, port } = node;
    if (life === undefined || port === undefined) return;
    port.components.shards.onShardOpened(
      ({
        shard: {
          history: { stored },
        },
      }) => {
        if (stored === undefined) return;
        const readCopy = stored.readCopy.bind(stored);
        stored.readCopy = async (request) => {
          await new Promise<void>((resolve) => life.after(4000, resolve));
          return readCopy(request);
        };
      },
    );
  }

  async play(): Promise<void> {
    await this.write();
    this.replay.restart(true);
    await this.follow();
    // A removed replica still answers for about ten seconds, so its copy must take longer than that.
    const largePuts = this.step === 'move the only replica' ? 25 : 0;
    for (let n = 0; n < largePuts; n++) await this.put(`${keys.key}large`, 60 * KiB);
    for (const node of this.world.nodes.slice()) {
      await this.write();
      if (this.step === 'restart') await this.restart(node);
      else if (this.step === 'replace the disk') await this.replaceDisk(node);
      else await this.moveReplica();
    }
    await this.follow();
  }

  /** Keeps a node away until it needs a snapshot, and may cut its power again while it catches up. */
  private async restart(node: SimNode): Promise<void> {
    // This flag keeps the simulator from restarting the node by itself.
    node.destroy();
    await this.write();
    node.isDestroyed = false;
    node.start();
    if (this.random.chance(0.5)) {
      await this.calls.pause(this.random.tailed(10, 5000));
      node.crash('power cut');
    }
    await this.waitUntilReady(node);
  }

  private async replaceDisk(node: SimNode): Promise<void> {
    node.destroy();
    await this.waitUntilReady(this.world.join(node.host));
  }

  private async moveReplica(): Promise<void> {
    const from = this.operator.topology.shards[0]?.replicas[0]?.node ?? 0;
    await this.operator.insist({ kind: 'replaceReplica', shard: 1, from, to: (from % 3) + 1 });
    await this.until(() =>
      this.world.nodes[from - 1]?.port?.components.shards.all().length === 0 &&
      this.operator.topology.operations.every(({ state }) => state !== 'running')
        ? undefined
        : 'the replica is still moving',
    );
  }

  private async waitUntilReady(node: SimNode): Promise<void> {
    let readiness: Readiness | undefined;
    await this.until(() => {
      if (node.port === undefined) return 'the node is starting';
      if (readiness === undefined) {
        readiness = new Readiness(node.port.components, node.port.status);
        readiness.start();
      }
      return readiness.notReadyReason();
    });
  }

  /** Writes more than the Raft log keeps, mostly to other keys. */
  private async write(): Promise<void> {
    for (let n = 0; n < 30; n++)
      await this.put(this.random.chance(0.3) ? `${keys.key}${n % 3}` : 'other', 2 * KiB);
  }

  private async put(name: string, bytes: number): Promise<void> {
    const key = Buffer.from(name);
    const value = Buffer.alloc(bytes, this.random.integer(48, 57));
    try {
      await this.calls.call(rpc.put, { key, value }, { key, isRead: false, withinMs: 5000 });
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
    }
    await this.calls.pause(100);
  }

  /** Starts or resumes the watch, and leaves it once it is up to date. */
  private async follow(): Promise<void> {
    const { world, replay } = this;
    const from = replay.token === undefined ? { current: true } : { resumeToken: replay.token };
    const watch = world.nodes.at(-1)?.port?.services.watches.open(
      { ...keys, ...from, key: Buffer.from(keys.key), strict: true },
      {
        send: (reply) => {
          replay.take(reply);
          return true;
        },
        end: (error) => world.fail(error),
      },
    );
    await this.until(() => replay.findMissing());
    watch?.cancel();
  }

  private async until(findMissing: () => string | undefined): Promise<void> {
    const endMs = this.world.timeline.now + waitMsMax;
    for (let missing = findMissing(); missing !== undefined; missing = findMissing()) {
      if (this.world.timeline.now > endMs) throw new Error(`after ${waitMsMax} ms: ${missing}`);
      await this.calls.pause(20);
    }
  }
}
