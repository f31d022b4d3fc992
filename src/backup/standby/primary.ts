/**
 * Closes and reopens the primary of a planned promotion. Its metadata group stores the closure first, which
 * fixes the settings, the users and the set of shards. Then each shard logs it (apply-closure.ts).
 *
 * Invariant: at most one of the two clusters takes writes. A promotion reads the standby's `cancelCount`,
 * closes the primary, and begins only if that count is unchanged. A reopening reads the closure, raises the
 * count, and reopens only if nobody has asked for the closure since. So if the two overlap, one of them fails.
 */
import { isDeepStrictEqual } from 'node:util';
import type { ClosureInfo, TopologyReply } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { checkClusterLevel, decodeClusterLevel, featureTable } from '../../config/level.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import { runWorkers } from '../../runtime/parallel.js';
import type { Configuration } from '../format/configuration.js';
import type { PointState } from '../points/point-state.js';
import { hasReached, type PrimaryCut } from './primary-cut.js';

/** This many shards log the closure at a time. */
const concurrentShardsMax = 32;

/** The calls to the primary. `topology` includes every change that `changeCluster` has made. */
export interface PrimaryAccess extends Pick<
  QuorateClient,
  'topology' | 'changeCluster' | 'logClosure'
> {
  takeCut(): Promise<PrimaryCut>;
  /** Reads the settings and permissions from a node that has at least this map version. */
  readConfiguration(mapVersion: number): Promise<Configuration>;
}

export type StandbyAccess = Pick<QuorateClient, 'topology' | 'changeCluster'>;

/** What a planned promotion needs from the primary. */
export type PlannedPrimary = Pick<Primary, 'check' | 'close' | 'readEnd' | 'confirmClosed'>;

export class Primary {
  /** True once the request to close the primary may have had an effect. */
  mayBeClosed = false;
  private readonly access: PrimaryAccess;
  private closure: ClosureInfo | undefined;

  constructor(access: PrimaryAccess) {
    this.access = access;
  }

  /** Rejects unless this is the cluster `followed`, and it can be closed for the standby. It changes nothing. */
  async check(followed: string, standby: TopologyReply): Promise<void> {
    const topology = await this.access.topology();
    const { identity = '', closure } = topology;
    if (identity !== followed)
      throw new UsageError(
        `--primary names another cluster (${identity}) than the standby follows (${followed}): check --primary and --endpoints`,
      );
    requireLevel('--planned at the standby', standby);
    requireLevel('--planned at the primary', topology);
    if (closure && closure.standby !== standby.identity)
      throw new UsageError(
        `the primary is closed for another standby, ${closure.standby}: promote that one, or run quorate standby reopen`,
      );
    // A user who may not take cuts must fail before the clients are refused.
    await this.access.readConfiguration(0);
  }

  /** Resolves once no shard takes writes any more. */
  async close(standby: string): Promise<void> {
    this.mayBeClosed = true;
    const { version } = await this.access
      .changeCluster({ kind: 'closeCluster', standby })
      .catch((error: unknown) => {
        if (error instanceof KvError && error.outcome === 'notApplied') this.mayBeClosed = false;
        throw error;
      });
    const topology = await this.access.topology();
    const { closure } = topology;
    if (!closure || closure.firstVersion > version) throw createReopenedError();
    this.closure = closure;
    if ((await this.logInShards(topology)).includes(false)) throw createReopenedError();
  }

  /** Takes a cut, and returns a function that tells whether a point has all its writes, settings and users. */
  async readEnd(): Promise<(state: PointState) => boolean> {
    const configuration = await this.access.readConfiguration(this.closure?.lastVersion ?? 0);
    const cut = await this.access.takeCut();
    // `backup run` may have read the configuration of a point from a node that lags.
    return (state) =>
      hasReached(state, cut) && isDeepStrictEqual(state.configuration, configuration);
  }

  /** Rejects if `reopen` has run with `force` since `close`, which the standby cannot know. */
  async confirmClosed(): Promise<void> {
    const { closure } = await this.access.topology();
    if (!closure || closure.firstVersion !== this.closure?.firstVersion)
      throw createReopenedError();
  }

  /**
   * Cancels the promotion at the standby, and lets the primary serve again. Returns false if it was not closed.
   * With `force`, a failure to cancel is only reported to `warn`.
   */
  async reopen(
    standby: StandbyAccess,
    { force, warn }: { readonly force: boolean; readonly warn: (line: string) => void },
  ): Promise<boolean> {
    const before = await this.access.topology();
    requireLevel('quorate standby reopen', before);
    const { closure } = before;
    if (closure)
      await cancelPromotion(standby, closure).catch((cause: unknown) => {
        const problem = `cannot cancel the promotion of ${closure.standby}, because ${messageOf(cause)}`;
        if (force) return warn(`warning: ${problem}: keep clients away from that cluster`);
        throw new UsageError(
          `${problem}. The primary stays closed. --force reopens it all the same, so stop the standby first, or both may accept writes`,
          { cause },
        );
      });
    await this.access.changeCluster({
      kind: 'reopenCluster',
      lastVersion: closure?.lastVersion ?? 0,
    });
    // The leaders would also log the reopening by themselves, but only within a second.
    if ((await this.logInShards(await this.access.topology())).includes(true))
      throw new Unhealthy(
        'a shard is still closed, for a new promotion or one that a forced recovery has lost: see quorate cluster status, and repeat this command',
      );
    return Boolean(closure);
  }

  /** Makes every shard log the closure of this topology or a later one, and returns which are closed then. */
  private async logInShards({ shards, version }: TopologyReply): Promise<readonly boolean[]> {
    const closed: boolean[] = [];
    await runWorkers(concurrentShardsMax, shards, async (taken) => {
      for (const { shardId } of taken)
        try {
          closed.push((await this.access.logClosure({ shardId, mapVersion: version })).closed);
        } catch (error) {
          // A merge may have removed the shard, whose slots the other shards have then.
          const remaining = (await this.access.topology()).shards;
          if (remaining.some((each) => each.shardId === shardId)) throw error;
        }
    });
    return closed;
  }
}

async function cancelPromotion(standby: StandbyAccess, closure: ClosureInfo): Promise<void> {
  const { identity = '' } = await standby.topology();
  if (identity !== closure.standby)
    throw new Error(`--endpoints names another cluster (${identity})`);
  await standby.changeCluster({ kind: 'cancelPromotion' });
}

function requireLevel(what: string, { level }: TopologyReply): void {
  const error = checkClusterLevel(what, {
    has: decodeClusterLevel(level),
    needs: featureTable.closure.level,
  });
  if (error !== undefined) throw new UsageError(error.message, { cause: error });
}

export function createReopenedError(): UsageError {
  return new UsageError(
    'quorate standby reopen has cancelled this promotion, and the standby goes on following: to move after all, repeat this command',
  );
}
