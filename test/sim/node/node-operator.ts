/**
 * A simulated operator that sends admin RPCs to random nodes. It acts on the newest topology that
 * any node has, which may be stale, so many of its requests are rejected.
 */
import { createCodec } from '../../../proto/definitions.js';
import type {
  ChangeClusterReply,
  ChangeClusterRequest,
  InitClusterRequest,
  TakeHashRequest,
  TransferLeaderRequest,
} from '../../../proto/messages.js';
import { KvError } from '../../../src/runtime/errors.js';
import { isEnded } from '../../../src/meta/topology/migrations.js';
import { isPinInTransition } from '../../../src/meta/topology/pins.js';
import {
  emptyTopology,
  findNode,
  type MigrationRecord,
  type Topology,
} from '../../../src/meta/topology/topology.js';
import { supportedClusterLevel } from '../../../src/config/level.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { SimRandom } from '../random.js';
import { Life } from './process-lifetime.js';
import { nodeOperations, type NodeOperation } from './plan.js';
import { addressOf, type SimNode } from './sim-node.js';
import type { NodeWorld } from './sim-node.js';

const place = 900;
const timeoutMs = 3000;
/** The operator stops splitting shards at this number. */
const shardsMax = 5;
const changeRequest = createCodec<ChangeClusterRequest>('quorate.v1.ChangeClusterRequest');
const changeReply = createCodec<ChangeClusterReply>('quorate.v1.ChangeClusterReply');
const initRequest = createCodec<InitClusterRequest>('quorate.v1.InitClusterRequest');
const transferRequest = createCodec<TransferLeaderRequest>('quorate.v1.TransferLeaderRequest');
const hashRequest = createCodec<TakeHashRequest>('quorate.v1.TakeHashRequest');

export class NodeOperator {
  private readonly world: NodeWorld;
  private readonly random: SimRandom;
  private readonly life: Life;
  private underWay = 0;

  constructor(world: NodeWorld, random: SimRandom) {
    this.world = world;
    this.random = random;
    this.life = new Life(world.timeline, { offsetMs: 0, rate: 1 });
  }

  /** The newest topology that any node knows. */
  get topology(): Topology {
    let newest = emptyTopology;
    for (const { port } of this.world.nodes) {
      const known = port?.components.view.topology;
      if (known !== undefined && known.version > newest.version) newest = known;
    }
    return newest;
  }

  begin(): void {
    for (const operation of nodeOperations) {
      const everyMs = this.world.plan.operations.get(operation);
      if (everyMs !== undefined) this.again(operation, everyMs);
    }
  }

  /** Bootstraps the cluster with the shards of the plan. */
  async init(): Promise<void> {
    const { plan } = this.world;
    const request = initRequest.encode({ shards: plan.shards, replicas: plan.replication });
    while (this.topology.version === 0) {
      await this.ask('InitCluster', request, 1);
      await this.pause(50);
    }
  }

  /** Applies the settings of the plan. A cluster accepts them once it has the serving level. */
  async configure(): Promise<void> {
    const { plan } = this.world;
    const settings = {
      suspectAfterMs: 500,
      downAfterMs: 1000,
      replaceAfterMs: plan.replaceAfterMs,
      freezeMsMax: plan.freezeMsMax,
      migrationBytesPerSecond: plan.bytesPerSecond,
      migrationGiveUpMs: 5000,
    };
    for (const [name, value] of Object.entries(settings))
      await this.insist({ kind: 'setSetting', name, value });
  }

  /** Raises the cluster level. The metadata leader refuses that while a node is unreachable. */
  async upgrade(): Promise<void> {
    const command = { kind: 'setLevel', level: supportedClusterLevel };
    while (this.world.isStormy && (await this.change(command)) !== 'done') await this.pause(100);
    if (this.topology.level === supportedClusterLevel)
      this.world.coverage.count('cluster upgraded');
  }

  /** Retries a command until it succeeds or is definitely rejected. */
  async insist(command: object): Promise<void> {
    while ((await this.change(command)) === 'failed') await this.pause(100);
  }

  /** Ends the operations that would keep the cluster from converging after the fault phase. */
  async settle(): Promise<void> {
    while (this.underWay > 0) await this.pause(50);
    // A request that timed out may still be on its way to the log.
    await this.pause(timeoutMs);
    for (const { id, state } of this.topology.nodes)
      if (state === 'draining') await this.insist({ kind: 'undrain', node: id });
    for (const { id, state } of this.topology.migrations)
      if (state === 'paused') await this.insist({ ...setMigration(id), action: 'resume' });
    await this.endPins();
    const lost = this.world.nodes.find(
      ({ id, isDestroyed }) => isDestroyed && findNode(this.topology, id)?.state !== 'removed',
    );
    if (lost !== undefined) await this.insist({ kind: 'removeNode', node: lost.id, force: true });
  }

  /**
   * Repeats the unpin request for pins whose migration back to their hash slot was cancelled or
   * failed.
   */
  private async endPins(): Promise<void> {
    for (;;) {
      const between = this.topology.pins.filter(isPinInTransition);
      if (between.length === 0) return;
      for (const { key, isPrefix, state } of between)
        if (state === 'unpinning') await this.insist({ kind: 'unpinKeys', key, isPrefix });
      await this.pause(500);
    }
  }

  private again(operation: NodeOperation, everyMs: number): void {
    this.world.timeline.after(this.random.between(0.3, 1.7) * everyMs, () => {
      if (!this.world.isStormy) return;
      this.underWay++;
      this.operate(operation)
        .then((done) => {
          if (done) this.world.coverage.count(`operation: ${operation}`);
        })
        .catch((error: unknown) => {
          if (!(error instanceof KvError)) this.world.fail(error);
        })
        .finally(() => {
          this.underWay--;
        });
      this.again(operation, everyMs);
    });
  }

  /** Runs one operation. Returns false if it had no target or was rejected. */
  private async operate(operation: NodeOperation): Promise<boolean> {
    const command = this.commandOf(operation);
    if (command !== undefined) return (await this.change(command)) === 'done';
    const { shards } = this.topology;
    const groupId = this.random.pick([0, ...shards.map(({ id }) => id)]) ?? 0;
    if (operation === 'hash asked for')
      return (await this.ask('TakeHash', hashRequest.encode({ groupId }))) !== undefined;
    if (operation !== 'leadership transferred') return false;
    const request = transferRequest.encode({ groupId, toReplica: 0 });
    return (await this.ask('TransferLeader', request)) !== undefined;
  }

  private commandOf(operation: NodeOperation): object | undefined {
    const { random, topology } = this;
    const { nodes, shards } = topology;
    const node = random.pick(nodes.filter(({ state }) => state !== 'removed'))?.id ?? 1;
    const shard = random.pick(shards);
    const id = shard?.id ?? 1;
    const from = random.pick(shard?.replicas ?? [])?.node ?? 1;
    switch (operation) {
      case 'migration begun':
        return this.migration();
      case 'migration paused':
        return this.migrationCommand('pause', ({ state }) => state === 'running');
      case 'migration resumed':
        return this.migrationCommand('resume', ({ state }) => state === 'paused');
      case 'migration cancelled':
        return this.migrationCommand('cancel', () => true);
      case 'leader placed':
        return { kind: 'setLeader', shard: id, node: from };
      case 'priority set':
        return { kind: 'setPriority', node, priority: random.pick([0, 50, 100]) };
      case 'node drained':
        return { kind: 'drain', node };
      case 'drain ended':
        return { kind: 'undrain', node: nodes.find(({ state }) => state === 'draining')?.id ?? 0 };
      case 'replica added':
        return { kind: 'addReplica', shard: id, node };
      case 'replica removed':
        return { kind: 'removeReplica', shard: id, node: from };
      case 'replica replaced':
        return { kind: 'replaceReplica', shard: id, from, to: node };
      case 'metadata moved': {
        const count = random.pick([3, 3, nodes.length]) ?? 3;
        const chosen = random.shuffled(nodes.map((each) => each.id)).slice(0, count);
        return { kind: 'setMetadata', nodes: chosen };
      }
      case 'keys pinned':
        return { kind: 'pinKeys', ...this.keysToPin(), shard: id };
      case 'keys unpinned': {
        const pin = random.pick(topology.pins);
        return pin && { kind: 'unpinKeys', key: pin.key, isPrefix: pin.isPrefix };
      }
      case 'shard split':
        if (shards.length >= shardsMax) return undefined;
        return { kind: 'splitShard', shard: id, into: random.integer(2, 3) };
      case 'shard merged': {
        const others = shards.flatMap((each) => (each.id === id ? [] : [each.id]));
        const into = random.shuffled(others).slice(0, random.integer(1, 2));
        return { kind: 'mergeShard', shard: id, into };
      }
      default:
        return undefined;
    }
  }

  /** Chooses a key or key prefix in use to pin. */
  private keysToPin(): { readonly key: string; readonly isPrefix: boolean } {
    const { random } = this;
    const isPrefix = random.chance(0.4);
    const name = random.pick(
      isPrefix ? ['', 'l', 're', 'd'] : ['reg', 'del', 'list', 'ctr', 'ttl'],
    );
    const key = `{${random.pick(this.world.plan.tags) ?? 'a'}}${name ?? ''}`;
    return { key: Buffer.from(key).toString('base64'), isPrefix };
  }

  /** Builds a migration command for some slots in use, possibly with their neighbours. */
  private migration(): object | undefined {
    const { random, topology } = this;
    const pin = random.pick(topology.pins);
    if (pin !== undefined && random.chance(0.4)) {
      const slots = [{ first: pin.slot, last: pin.slot }];
      const other = random.pick(topology.shards.filter(({ id }) => id !== pin.shard));
      const moves = [{ slots, source: pin.shard, target: other?.id ?? pin.shard }];
      return { kind: 'startMigrations', moves };
    }
    const slot = slotOf(Buffer.from(`{${random.pick(this.world.plan.tags) ?? 'a'}}`));
    const range = topology.slots.find(({ first, last }) => first <= slot && slot <= last);
    const target = random.pick(topology.shards.filter(({ id }) => id !== range?.shard));
    if (range === undefined || target === undefined) return undefined;
    const margin = random.pick([0, 0, 3, 300]) ?? 0;
    const first = Math.max(range.first, slot - margin);
    const last = Math.min(range.last, slot + margin);
    const moves = [{ slots: [{ first, last }], source: range.shard, target: target.id }];
    return { kind: 'startMigrations', moves };
  }

  private migrationCommand(
    action: 'pause' | 'resume' | 'cancel',
    fits: (migration: MigrationRecord) => boolean,
  ): object | undefined {
    const open = this.topology.migrations.filter((each) => !isEnded(each) && fits(each));
    const chosen = this.random.pick(open);
    return chosen && { ...setMigration(chosen.id), action };
  }

  /** Sends a command once. It counts as refused if it was rejected or had nothing to change. */
  async change(command: object): Promise<'done' | 'refused' | 'failed'> {
    const request = changeRequest.encode({ command: JSON.stringify(command) });
    try {
      const reply = await this.ask('ChangeCluster', request);
      if (reply === undefined) return 'failed';
      this.world.trace.line(`operator: ${JSON.stringify(command)}`);
      return changeReply.decode(reply).changed ? 'done' : 'refused';
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      this.world.trace.line(`operator: ${JSON.stringify(command)} is refused: ${error.message}`);
      return 'refused';
    }
  }

  /**
   * Sends an admin RPC. Returns undefined on a temporary failure, and rejects if the request is
   * denied.
   */
  ask(method: string, request: Uint8Array, at?: number): Promise<Uint8Array | undefined> {
    const nodes = this.world.nodes.filter((each: SimNode) => each.isWell);
    const target = at ?? this.random.pick(nodes)?.host ?? 1;
    const { life } = this;
    const call = { place, life, address: addressOf(target), timeoutMs, forwarded: false };
    return new Promise((resolve, reject) => {
      const cancel = life.after(timeoutMs, () => {
        resolve(undefined);
      });
      this.world.calls.call(
        { ...call, path: `/quorate.v1.Admin/${method}`, request },
        (error, reply) => {
          cancel();
          if (error?.code === 'KV_INVALID') reject(error);
          else resolve(reply);
        },
      );
    });
  }

  pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.life.after(ms, resolve);
    });
  }
}

function setMigration(id: number): object {
  return { kind: 'setMigration', id, reason: 'an operator wants it' };
}
