/** Counts the keys of each Redis database, for DBSIZE and INFO. */
import type { ShardFiguresReply } from '../../proto/messages.js';
import { KvError } from '../errors.js';
import { leaderWaitMs } from '../resp/execution/store.js';
import type { LeaderCalls } from '../router/leader-calls.js';
import { databaseCount, getDatabasePrefix } from '../slots/databases.js';
import type { NodeComponents } from './components.js';

type ShardKeys = Pick<ShardFiguresReply, 'keys' | 'databases'>;

const ownerPollIntervalMs = 20;

export class KeyCounts {
  private readonly components: NodeComponents;
  private readonly leaderCalls: LeaderCalls;

  constructor(components: NodeComponents, leaderCalls: LeaderCalls) {
    this.components = components;
    this.leaderCalls = leaderCalls;
  }

  /** Asks the leader of every shard, and returns one count per database. Rejects with KvError. */
  async countInCluster(): Promise<readonly number[]> {
    const { shards } = this.components.view.topology;
    return sumByDatabase(await Promise.all(shards.map(({ id }) => this.askLeader(id))));
  }

  /**
   * Counts only the keys of the shards that this node leads, because Redis Cluster clients add up
   * the counts of all masters.
   */
  async countInLedShards(): Promise<readonly number[]> {
    const led = this.components.shards.all().filter(({ group }) => group.isLeader);
    const counts = led.map(async ({ shard }): Promise<ShardKeys> => {
      const databases = await shard.countDatabaseKeys();
      return { keys: shard.keys, databases };
    });
    return sumByDatabase(await Promise.all(counts));
  }

  /** Counts one database. A numbered one needs only its own shard. Rejects with KvError. */
  async countDatabase(database: number): Promise<number> {
    if (database === 0) return (await this.countInCluster())[0] ?? 0;
    const { view, clock } = this.components;
    const deadlineMs = clock.monotonicMs() + leaderWaitMs;
    do {
      const owner = view.findOwningShard(view.findKeySlot(getDatabasePrefix(database)));
      const { databases = [] } = owner === undefined ? {} : await this.askLeader(owner.id);
      const found = databases.find((each) => each.database === database);
      if (found !== undefined) return found.keys;
      await new Promise<void>((resolve) => clock.after(ownerPollIntervalMs, resolve));
    } while (clock.monotonicMs() < deadlineMs);
    throw new KvError(`database ${database} is moving to another shard: try again`, {
      code: 'KV_MOVING',
      outcome: 'notApplied',
    });
  }

  private askLeader(shardId: number): Promise<ShardKeys> {
    return this.leaderCalls.getShardStats({ shardId, withDatabases: true }, false);
  }
}

/** Database 0 has all the keys that no numbered database has. */
function sumByDatabase(shards: readonly ShardKeys[]): readonly number[] {
  const counts = new Array<number>(databaseCount).fill(0);
  const numbered = shards.flatMap(({ databases = [] }) => databases);
  for (const { database, keys } of numbered) counts[database] = keys;
  const sum = (all: readonly { readonly keys: number }[]): number =>
    all.reduce((total, { keys }) => total + keys, 0);
  counts[0] = Math.max(0, sum(shards) - sum(numbered));
  return counts;
}
