/**
 * Submits the command of `moveKey` or `splitShard`, with retries across metadata leaders.
 *
 * Invariant: a request starts one migration, however often it is submitted. For example, a test kills the
 * leader before it replies, and the next leader gets the same command. The metadata group recognises a
 * repeated move, but a repeated split only while it runs, so a split is first looked for in the topology.
 */
import type { IssuedIds } from '../../proto/issued-ids.js';
import type { TopologyReply } from '../../proto/messages.js';
import { KvError, type ErrorCode } from '../runtime/errors.js';
import type { LocalCluster } from './local-cluster.js';

export type ReshardCommand =
  | { readonly kind: 'startMigrations'; readonly moves: readonly object[] }
  | { readonly kind: 'splitShard'; readonly shard: number; readonly into: 2 };

/** A paused or partitioned leader delays a request for at most this long. */
const attemptMsMax = 10_000;
/** These errors mean that the node is unreachable or no longer leads, and not that the command is wrong. */
const lostLeaderCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_NOT_LEADER',
  'KV_UNAVAILABLE',
  'KV_DEADLINE',
  'KV_UNKNOWN_OUTCOME',
]);

export class ReshardRequest {
  private readonly launcher: Pick<LocalCluster, 'changeClusterAt'>;
  private readonly command: ReshardCommand;
  /** The topology before the first attempt. A shard that it lacks shows that the split has already started. */
  private readonly before: TopologyReply;

  constructor(
    launcher: ReshardRequest['launcher'],
    command: ReshardCommand,
    before: TopologyReply,
  ) {
    this.launcher = launcher;
    this.command = command;
    this.before = before;
  }

  /**
   * Sends the command once to the metadata leader, whose current view is `topology`. Returns the ids of
   * the started migrations, or undefined if the leader was lost and the caller must retry.
   */
  async submit(
    leader: number,
    topology: TopologyReply,
    timeoutMs: number,
  ): Promise<IssuedIds | undefined> {
    const started = this.findStartedSplit(topology);
    if (started !== undefined) return started;
    try {
      const attemptMs = Math.min(timeoutMs, attemptMsMax);
      const reply = await this.launcher.changeClusterAt(leader, this.command, attemptMs);
      return JSON.parse(reply.issued) as IssuedIds;
    } catch (error) {
      if (error instanceof KvError && lostLeaderCodes.has(error.code)) return undefined;
      throw error;
    }
  }

  private findStartedSplit({ migrations, operations }: TopologyReply): IssuedIds | undefined {
    const { command, before } = this;
    if (command.kind !== 'splitShard') return undefined;
    const migration = migrations.find(
      ({ migrationId, source, target }) =>
        source === command.shard &&
        before.shards.every(({ shardId }) => shardId !== target) &&
        before.migrations.every((old) => old.migrationId !== migrationId),
    );
    const operation = operations.findLast(({ kind }) => kind === 'splitShard');
    if (migration === undefined || operation === undefined) return undefined;
    return { migrations: [migration.migrationId], operation: operation.operationId };
  }
}
