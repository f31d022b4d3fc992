/**
 * Watch services over real histories, whose logs a test writes by hand. Each shard has a replica on
 * nodes 1 and 2, and node 3 has none.
 */
import { KeyEventKind, type KeyWatchRequest } from '../../proto/messages.js';
import { groupId, nodeId, replicaId } from '../../raft/index.js';
import type { UserPermissions } from '../../src/auth/access.js';
import { MiB } from '../../src/runtime/bytes.js';
import { defaultLimits } from '../../src/config/limits.js';
import { KvError } from '../../src/runtime/errors.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { absentSlotState } from '../../src/shard/migration/slot-state.js';
import type { EventBatch } from '../../src/shard/history/event-batch.js';
import { EventHistory } from '../../src/shard/history/event-history.js';
import { HistoryRing } from '../../src/shard/history/history-ring.js';
import type { Mark, PieceMark } from '../../src/shard/history/shard-event.js';
import { slotOf, type Slot } from '../../src/slots/slot.js';
import type { Replica } from '../../src/watch/event-source.js';
import { HistoryBackfill } from '../../src/watch/history-backfill.js';
import type { WatchPosition } from '../../src/watch/resume-token.js';
import { noSlotsInTransit } from '../../src/watch/slots-in-transit.js';
import { WatchService } from '../../src/watch/watch-service.js';
import { findHashSlot, type Listing } from '../../src/watch/watch-starts.js';
import type { Watch, WatchedKeys, WatchReply, WatchSink } from '../../src/watch/watch-types.js';
import { putAppliedMarker, readAppliedMarker, replicaPrefix } from '../../storage/index.js';
import { ManualClock } from '../support/manual-clock.js';
import { FakeDisk } from './fake-disk.js';

/** A put such as "a=1", or a mark. "a=lost" puts an expanded string whose value cannot be read. */
export type Change = string | Mark | PieceMark;

export class FakeReplica implements Replica {
  history: EventHistory;
  /** A lagging replica applies entries only when it is asked for a read index. */
  state: 'current' | 'lagging' | 'cutOff' = 'current';
  entriesPerBatch = 1;
  /** The longest time for which a reader has asked for prompt commits. */
  expeditedMs = 0;
  readonly group: { -readonly [K in keyof Replica['group']]: Replica['group'][K] };
  private readonly log: readonly (readonly Change[])[];
  private readonly epochs = new Map<Slot, number>();
  private readonly ring = new HistoryRing(8 * MiB);
  private readonly disk: FakeDisk;
  private readonly prefix: Uint8Array;

  constructor({ id, log }: Pick<FakeShard, 'id' | 'log'>, disk: FakeDisk) {
    this.log = log;
    this.disk = disk;
    this.prefix = replicaPrefix(groupId(id), replicaId(1));
    this.group = {
      generation: 0,
      isQuarantined: false,
      caughtUpAtMs: -1,
      expediteCommits: (ms) => {
        this.expeditedMs = Math.max(this.expeditedMs, ms);
      },
      readIndex: (_options, done) => {
        if (this.state === 'cutOff') return;
        this.apply();
        done({ kind: 'ready', index: log.length, isLeaseValid: () => true });
      },
    };
    this.history = this.openHistory();
  }

  get shard(): Replica['shard'] {
    return {
      history: this.history,
      slotState: (slot) => ({ ...absentSlotState, epoch: this.epochs.get(slot) ?? 0 }),
    };
  }

  apply(): void {
    while (this.history.lastIndex < this.log.length) {
      const batch = this.history.beginBatch();
      const index = Math.min(this.history.lastIndex + this.entriesPerBatch, this.log.length);
      for (let at = this.history.lastIndex + 1; at <= index; at++) this.applyEntry(at, batch);
      const writes = this.disk.engine.batch();
      if (batch !== undefined) this.history.stored?.record(batch, writes, index);
      putAppliedMarker(writes, this.prefix, { index, term: 1 });
      // The memory engine has written the batch when this call returns.
      void this.disk.engine.write(writes, { sync: false });
      this.history.publish(batch, index);
    }
  }

  /** Skips to the end of the log without recording any event. */
  async installSnapshot(): Promise<void> {
    const index = this.log.length;
    for (let at = this.history.lastIndex + 1; at <= index; at++) this.applyEntry(at, undefined);
    const writes = this.disk.engine.batch();
    putAppliedMarker(writes, this.prefix, { index, term: 1 });
    await this.disk.engine.write(writes, { sync: true });
    await this.load(index);
    this.state = 'current';
  }

  forget(): void {
    this.history.reset(this.log.length, this.log.length);
  }

  /** Continues from a state that includes the entries up to `index`, as after a snapshot install. */
  async load(index: number): Promise<void> {
    await this.history.stored?.load(index);
    this.history.reset(index, index);
  }

  /** Opens the replica on its rebooted disk, and replays the entries that the disk has lost. */
  async reopen(): Promise<void> {
    this.history.close();
    this.history = this.openHistory();
    await this.load((await readAppliedMarker(this.disk.engine, this.prefix)).index);
    this.apply();
  }

  private applyEntry(index: number, batch: EventBatch | undefined): void {
    for (const change of this.log[index - 1] ?? []) {
      if (typeof change !== 'string') {
        batch?.addMark(change);
        if (change.kind === 'activate') this.epochs.set(change.slot, change.epoch);
        continue;
      }
      const [key = noBytes, bytes = noBytes] = change.split('=').map((part) => Buffer.from(part));
      const value = change.endsWith('=lost') ? lostString : { bytes };
      batch?.addPut(slotOf(key), key, { revision: index, expiresAtMs: 0, ...value }, 'set', true);
    }
    batch?.endEntry({ index, term: 1 });
  }

  private openHistory(): EventHistory {
    return new EventHistory(
      this.ring,
      this.disk.retention.openHistory(0, this.prefix, this.group.generation),
    );
  }
}

const noBytes = Buffer.alloc(0);
const lostString = { type: 'string', bytes: Buffer.alloc(64) } as const;

export class FakeShard {
  readonly id: number;
  readonly log: (readonly Change[])[] = [];
  readonly replicas: readonly [FakeReplica, FakeReplica];

  constructor(id: number, disks: FakeCluster['disks']) {
    this.id = id;
    this.replicas = [new FakeReplica(this, disks[0]), new FakeReplica(this, disks[1])];
  }

  /** Commits one log entry. */
  commit(...changes: readonly Change[]): void {
    this.log.push(changes);
    for (const replica of this.replicas) if (replica.state === 'current') replica.apply();
  }

  setState(state: FakeReplica['state']): void {
    for (const replica of this.replicas) replica.state = state;
  }
}

/** Commits the handover and the activation of a key's slot. */
export function migrate(key: string, from: FakeShard, to: FakeShard, epoch: number): void {
  const slot = slotOf(Buffer.from(key));
  const mark = { slot, hashSlot: slot, pin: undefined, epoch };
  from.commit({ ...mark, kind: 'handover', shard: groupId(to.id) });
  to.commit({ ...mark, kind: 'activate', shard: groupId(from.id) });
}

export class RecordingSink implements WatchSink {
  readonly replies: WatchReply[] = [];
  error: KvError | undefined;
  /** The number of further replies after which the sink stalls. */
  room = Infinity;
  access = (): UserPermissions | undefined => undefined;
  watch: Watch | undefined;

  /** The events so far, such as "a=1" or "reset", with at most 8 characters of each value. */
  get events(): readonly string[] {
    return this.replies.flatMap(({ events }) =>
      events.map(({ kind, kv }) => {
        if (!kv) return kind === KeyEventKind.RESET ? 'reset' : 'synced';
        return `${Buffer.from(kv.key).toString()}=${Buffer.from(kv.value.subarray(0, 8)).toString()}`;
      }),
    );
  }

  get token(): Uint8Array {
    return this.replies.findLast(({ resumeToken }) => resumeToken)?.resumeToken ?? noBytes;
  }

  send(reply: WatchReply): boolean {
    this.replies.push(reply);
    return --this.room > 0;
  }

  end(error: KvError): void {
    this.error = error;
  }

  resume(room = Infinity): void {
    this.room = room;
    this.watch?.resume();
  }
}

export class FakeCluster {
  /** If true, each listing asks for the memory of an expanded string. */
  hasExpandedString = false;
  readonly clock = new ManualClock();
  readonly limits = { ...defaultLimits };
  topology: Topology = { ...emptyTopology, version: 1, level: 8 };
  /** The requests and the bytes that have crossed the network. */
  readonly traffic = { requests: 0, requestBytes: 0, replyBytes: 0 };
  /** Opens the view of a listing, which by default has no keys. */
  list = (position: WatchPosition, _lastKey: Uint8Array | undefined): Listing => ({
    position,
    read: () => Promise.resolve({ events: [], done: true }),
    close: () => undefined,
  });
  /** Is called whenever a replica has received a page of the other's history. */
  onCopy = (): unknown => undefined;
  private readonly shards = new Map<number, FakeShard>();
  readonly services = [1, 2, 3].map((node) => this.createService(node));
  /** The disks of nodes 1 and 2. */
  readonly disks: readonly [FakeDisk, FakeDisk];
  private readonly rules: string;

  /** `rules` is the nodes' value of `--watch-retain`. */
  constructor(rules = 'off') {
    this.rules = rules;
    this.disks = [new FakeDisk(this.clock, rules), new FakeDisk(this.clock, rules)];
    if (rules !== 'off') for (const side of [0, 1] as const) this.createBackfill(side).start();
  }

  /** Cuts the power of all nodes, and starts them again. */
  async reboot({ rules = this.rules, lostWrites = 0 } = {}): Promise<void> {
    for (const [n, service] of this.services.entries()) {
      service.close();
      this.restart(n + 1);
    }
    for (const side of [0, 1] as const) await this.rebootNode(side, rules, lostWrites);
  }

  /** Cuts the power of one of the two disks, and opens its replicas again. */
  async rebootNode(side: 0 | 1, rules = this.rules, lostWrites = 0): Promise<void> {
    this.disks[side].reboot(rules, lostWrites);
    for (const { replicas } of this.shards.values()) await replicas[side].reopen();
  }

  /** Adds a shard. The first two begin with slots. */
  addShard(): FakeShard {
    const shard = new FakeShard(this.topology.next.shard, this.disks);
    const replicas = [1, 2].map((node) => ({ node: nodeId(node), replica: replicaId(node) }));
    const birthSlots = shard.id <= 2 ? [{ first: shard.id, last: shard.id }] : [];
    const record = { id: groupId(shard.id), replicas, replication: 2, founders: [], birthSlots };
    const next = { ...this.topology.next, shard: shard.id + 1 };
    this.topology = { ...this.topology, shards: [...this.topology.shards, record], next };
    this.shards.set(shard.id, shard);
    return shard;
  }

  removeShard({ id }: FakeShard): void {
    const shards = this.topology.shards.filter((shard) => shard.id !== id);
    this.topology = { ...this.topology, shards, removedShards: [groupId(id)] };
  }

  /** Replaces a node's service by one that knows nothing of the other nodes. */
  restart(node: number): void {
    this.services[node - 1] = this.createService(node);
  }

  /** Opens a watch, by default of all keys. */
  open(node: number, request: Partial<KeyWatchRequest> = {}): RecordingSink {
    const sink = new RecordingSink();
    sink.watch = this.services[node - 1]?.open({ key: noBytes, prefix: true, ...request }, sink);
    return sink;
  }

  /** Lets the services work for this long. */
  async run(ms = 0): Promise<void> {
    await this.clock.settle();
    for (let passed = 0; passed < ms; passed += 250) {
      this.clock.jump(250);
      await this.clock.settle();
    }
  }

  /** A watch of one slot starts on the first shard. */
  private locate(keys: WatchedKeys): WatchPosition {
    const slot = findHashSlot(keys);
    const shards = this.topology.shards
      .flatMap(({ id }) => this.shards.get(id) ?? [])
      .map(({ id, log, replicas }) => ({
        shard: id,
        generation: replicas[0].group.generation,
        index: log.length,
      }));
    return { slot, shards: slot ? shards.slice(0, 1) : shards, inTransit: noSlotsInTransit };
  }

  private createBackfill(side: 0 | 1): HistoryBackfill {
    return new HistoryBackfill({
      clock: this.clock,
      log: (_severity, _fields, message) => this.disks[side].warnings.push(message),
      onFailure: (error) => {
        throw error;
      },
      listShards: () => [...this.shards.keys()],
      findHistory: (shard) => this.shards.get(shard)?.replicas[side].history.stored,
      listPeers: () => [2 - side],
      call: (node, request) => {
        const { state, history } = this.shards.get(request.shard)?.replicas[node - 1] ?? {};
        if (history?.stored && state !== 'cutOff') return history.stored.readCopy(request);
        return Promise.reject(
          new KvError(`the replica is ${state}`, { code: 'KV_UNAVAILABLE', outcome: 'notApplied' }),
        );
      },
      waitForBulkLimits: () => {
        this.onCopy();
        return Promise.resolve();
      },
    });
  }

  private createService(node: number): WatchService {
    const { clock, traffic } = this;
    return new WatchService({
      node,
      clock,
      limits: this.limits,
      isRetained: ({ key }) => this.disks[0].retention.hasRuleFor(key),
      topology: () => this.topology,
      getAccessRules: () => undefined,
      findAddress: String,
      findReplica: (shard) => {
        const replica = this.shards.get(shard)?.replicas[node - 1];
        return replica?.group.isQuarantined === true ? undefined : replica;
      },
      starts: {
        readWithMetadata: () => Promise.resolve(undefined),
        locate: (keys) => Promise.resolve(this.locate(keys)),
        list: async (keys, _call, lastKey, admitString) => {
          if (this.hasExpandedString) admitString?.();
          return this.list(this.locate(keys), lastKey);
        },
      },
      forwarder: {
        forward: ({ node: to, request, call }, done) => {
          traffic.requests++;
          traffic.requestBytes += request.length;
          clock.atEndOfTick(() => {
            this.services[to - 1]?.handleReadEvents(request, call, (error, reply) => {
              traffic.replyBytes += reply?.length ?? 0;
              clock.atEndOfTick(() => {
                done(error, reply);
              });
            });
          });
        },
      },
    });
  }
}
