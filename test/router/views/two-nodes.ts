/** An entry node with a replica of shard 1, and another node with shard 2, on one manual clock. */
import { groupId, nodeId } from '../../../raft/index.js';
import type { RangeRequest } from '../../../proto/messages.js';
import { streamRange } from '../../../src/api/services/range-service.js';
import type { UserPermissions } from '../../../src/auth/access.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { emptyTopology, type ShardRecord } from '../../../src/meta/topology/topology.js';
import { NodeLink } from '../../../src/router/forwarding/node-link.js';
import { CallMemory } from '../../../src/router/memory/call-memory.js';
import { RangeViews } from '../../../src/router/views/range-views.js';
import { Lifetime } from '../../../src/runtime/lifetime.js';
import { HistoryRing } from '../../../src/shard/history/history-ring.js';
import { passedKeysMax } from '../../../src/shard/reads/views/shard-view.js';
import type { Slot } from '../../../src/slots/slot.js';
import { put, remove, text, write } from '../../shard/support/command-texts.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { TwoShards } from '../../shard/support/two-shards.js';
import { ManualClock } from '../../support/manual-clock.js';

/** Stores enough expired keys with this prefix to fill three pages of a view, and a part of a fourth. */
export async function storeExpiredRun({ replica }: ServedShard, prefix: string): Promise<void> {
  const writes = Array.from({ length: 3 * passedKeysMax + 10 }, (_, n) =>
    write(put(`${prefix}${10_000 + n}`, '', { ttlMs: 1 })),
  );
  const { logTimeMs } = replica.machine;
  await replica.write(writes, logTimeMs + 1);
  await replica.one(write(remove(`${prefix}absent`)), logTimeMs + 10);
}

/** The client of one Range call. */
export class Reader extends Lifetime {
  readonly keys: string[] = [];
  readonly values: string[] = [];
  /** The `passedKey` of each reply that had one. */
  readonly passedKeys: string[] = [];
  /** The number of keys that had arrived when each set of views began. */
  readonly viewStarts: number[] = [];
  permissions: UserPermissions | undefined;
  /** Called after each reply. The stream continues when its promise resolves. */
  onReply = (): Promise<unknown> => Promise.resolve();
}

export class TwoNodes {
  readonly clock = new ManualClock();
  /** The slots of the next migration. */
  readonly moving: Slot[] = [];
  readonly shards: TwoShards;
  readonly local: ServedShard;
  readonly remote: ServedShard;
  readonly entry: RangeViews;
  readonly peer: RangeViews;
  readonly memory = new CallMemory(MiB, this.clock, () => undefined);

  constructor(historyBytes = MiB) {
    this.shards = new TwoShards(this.moving, undefined, undefined, new HistoryRing(historyBytes));
    this.local = new ServedShard(this.shards.source, this.clock);
    this.remote = new ServedShard(this.shards.target, this.clock);
    this.entry = this.createViews(1, this.local);
    this.peer = this.createViews(2, this.remote);
  }

  async range(request: RangeRequest, reader = new Reader()): Promise<readonly string[]> {
    const node = { mapVersion: () => 1 };
    await streamRange(
      { ...node, views: this.entry, limits: defaultLimits },
      request,
      {
        send: async ({ kvs = [], passedKey }) => {
          if (passedKey) reader.passedKeys.push(text(passedKey));
          reader.keys.push(...kvs.map(({ key }) => text(key)));
          reader.values.push(...kvs.map(({ value }) => text(value)));
          await reader.onReply();
        },
        onNewViews: () => void reader.viewStarts.push(reader.keys.length),
        access: () => reader.permissions,
        onEnded: (listener) => reader.onEnded(listener),
        get ended(): boolean {
          return reader.ended;
        },
      },
      this.memory,
    );
    return reader.keys;
  }

  /** Advances the clock until `work` settles. */
  async finish<T>(work: Promise<T>, stepMs = 20): Promise<T> {
    const state = { isSettled: false };
    void Promise.allSettled([work]).then(() => (state.isSettled = true));
    for (let steps = 0; steps < 1000; steps++) {
      await this.clock.settle();
      if (state.isSettled) return work;
      this.clock.jump(stepMs);
    }
    throw new Error('the work does not end');
  }

  async pass(seconds: number): Promise<void> {
    for (let n = 0; n < seconds; n++) await this.local.pass(1000);
  }

  /** Returns the numbers of open ranges, of waiting ranges, and of views on the other node. */
  countOpen(): readonly unknown[] {
    const [open, waiting] = this.entry.listQueues();
    return [open?.length, waiting?.length, this.peer.server.size];
  }

  /** The routing table is never updated: it says that shard 1 owns all slots. */
  private createViews(own: number, served: ServedShard): RangeViews {
    const { clock } = this;
    served.group.caughtUpAtMs = 0;
    const cluster = new ClusterView(nodeId(own));
    const shards = [1, 2].map(
      (id) => ({ id: groupId(id), replicas: [{ node: nodeId(id) }] }) as unknown as ShardRecord,
    );
    const slots = [{ first: 0, last: 16_383, shard: 1, epoch: 1 }];
    cluster.update({ ...emptyTopology, version: 1, shards, slots });
    const link = new NodeLink(
      {
        forward: ({ request, call }, done) => {
          this.peer.server.handle(request, call, done);
        },
      },
      clock,
    );
    const findLocal = (shard: number): ServedShard['shard']['views'] | undefined =>
      shard === own ? served.shard.views : undefined;
    return new RangeViews({ clock, link, cluster, findLocal, findAddress: String });
  }
}
