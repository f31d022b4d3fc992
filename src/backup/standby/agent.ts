/** Runs the loop of `quorate standby follow`, which polls for restore points and reports its state. */
import type { StandbyInfo, TopologyReply } from '../../../proto/messages.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { toReportLine } from '../../overview/backup-report.js';
import { UsageError } from '../../runtime/command-errors.js';
import { messageOf } from '../../runtime/errors.js';
import { Backoff } from '../../runtime/retry.js';
import { PeriodicTask } from '../../runtime/tasks.js';
import { sleep } from '../../runtime/waits.js';
import type { BackupRepository } from '../format/repository.js';
import { planCluster, type RestoreOptions } from '../restoring/restore.js';
import { StandbyApplier, type ApplierOptions } from './standby-applier.js';
import { findNewestBase, noLimit, OtherCluster, StandbySource } from './source.js';
import type { StandbyRecord } from './targets.js';

/** The cluster warns about an agent that has not reported for several of these intervals. */
const reportIntervalMs = 20_000;
const pollsPerInterval = 5;
const pollMsMax = 2000;
const firstRetryMs = 500;
const retryMsMax = 30_000;

export interface AgentOptions extends ApplierOptions {
  readonly signal: AbortSignal;
  /** The agent applies a point or backup only once it has this age. Without it, the agent keeps the stored delay. */
  readonly delayMs: number | undefined;
}

/**
 * Makes empty nodes a standby of the location, unless they already are. Rejects with UsageError, and
 * changes nothing, if they hold other data or the location has no points of their source.
 */
export async function openStandby(
  client: Pick<QuorateClient, 'topology' | 'status' | 'initStandby'>,
  repository: BackupRepository,
  layout: RestoreOptions,
): Promise<StandbyInfo> {
  let topology = await client.topology();
  if (topology.version === 0) {
    const backup = await findNewestBase(repository);
    const cluster = await planCluster(client, backup, layout);
    topology = await client
      .initStandby({ cluster, source: backup.identity ?? '' })
      .catch((error: unknown) => {
        const isRefused =
          error instanceof KvError && ['KV_INVALID', 'KV_UNIMPLEMENTED'].includes(error.code);
        throw isRefused ? new UsageError(error.message, { cause: error }) : error;
      });
  }
  const record = requireStandby(topology);
  await new StandbySource(repository, record.source)
    .requireSameCluster()
    .catch((error: unknown) => {
      // A promoted cluster no longer needs the location, which may have been lost.
      if (record.state === 'following' || error instanceof OtherCluster) throw error;
      repository.warn(`warning: ${messageOf(error)}`);
    });
  return record;
}

export function requireStandby({ standby }: TopologyReply): StandbyInfo {
  if (standby) return standby;
  throw new UsageError(
    'these nodes are not a standby: check --endpoints, or run quorate standby follow on nodes with empty data directories',
  );
}

export class StandbyAgent {
  private readonly options: AgentOptions;
  private readonly applier: StandbyApplier;
  private readonly backoff = new Backoff(firstRetryMs, retryMsMax);
  private failure = '';
  /** The standby record as the agent has last read it from the cluster. */
  private record: StandbyRecord | undefined;
  /** The last report that the cluster has stored, as JSON. */
  private reported = '';

  constructor(options: AgentOptions) {
    this.options = options;
    this.applier = new StandbyApplier(options);
  }

  /** Follows the source until the promotion, whose record it returns, or until the signal is aborted. */
  async run(): Promise<StandbyInfo | undefined> {
    const { source, signal } = this.options;
    const { clock } = source.repository;
    const heartbeat = new PeriodicTask(clock, reportIntervalMs, () =>
      this.report({ evenIfUnchanged: true }),
    ).start();
    try {
      while (!signal.aborted) {
        const { pauseMs, record } = await this.runRound();
        if (record?.state === 'promoted') return record;
        if (pauseMs > 0) await sleep(clock, pauseMs, signal);
      }
      return undefined;
    } finally {
      heartbeat.stop();
    }
  }

  /** Applies at most one target, and returns the pause before the next round. It never rejects. */
  async runRound(): Promise<{ readonly pauseMs: number; readonly record?: StandbyInfo }> {
    const { source, signal, notify } = this.options;
    try {
      const record = await this.applier.records.read();
      if (record.limit !== undefined && record.limit !== this.record?.limit)
        notify(
          `a promotion holds the standby at ${record.limit}: finish it, or restart this agent with --resume`,
        );
      this.record = record;
      const { delayMs = record.delayMs } = this.options;
      // The delay is stored before the first target, so that no later agent can miss it.
      if (delayMs !== record.delayMs) await this.report({ evenIfUnchanged: true });
      // Without a delay the times of the points are ignored, so that a source whose clock is ahead causes no lag.
      const timeMs = delayMs === 0 ? Infinity : source.repository.clock.wallMs() - delayMs;
      const isBusy =
        record.state === 'following' &&
        record.limit === undefined &&
        (await this.applier.advance(record, { ...noLimit, timeMs }));
      this.failure = '';
      this.backoff.reset();
      const pollMs = Math.min(source.intervalMs / pollsPerInterval || Infinity, pollMsMax);
      return { pauseMs: isBusy ? 0 : pollMs, record };
    } catch (error) {
      if (signal.aborted) return { pauseMs: 0 };
      const failure = toReportLine(messageOf(error));
      if (failure !== this.failure) notify(`warning: ${failure}; the agent keeps trying`);
      this.failure = failure;
      return { pauseMs: this.backoff.nextMs() };
    } finally {
      await this.report({ evenIfUnchanged: false });
    }
  }

  private async report({ evenIfUnchanged }: { readonly evenIfUnchanged: boolean }): Promise<void> {
    const { client, source, delayMs = this.record?.delayMs, signal, notify } = this.options;
    if (delayMs === undefined) return;
    const report = { intervalMs: source.intervalMs, delayMs, failure: this.failure };
    if (signal.aborted || (!evenIfUnchanged && JSON.stringify(report) === this.reported)) return;
    try {
      await client.updateStandby({ targetId: 0, report });
      this.reported = JSON.stringify(report);
    } catch (error) {
      notify(`warning: the agent cannot report to the standby: ${messageOf(error)}`);
    }
  }
}
