/**
 * Describes a standby cluster, for `cluster status`, the dashboard and the metrics. Its problems are
 * only warnings, because an unhealthy status would block the upgrade that may be their remedy.
 */
import type { ClosureInfo, StandbyInfo } from '../../proto/messages.js';
import { formatDuration } from './format.js';
import { findLeadingReply, type ClusterOverview } from './overview.js';
import { computePointAgeMsMax, formatPoint, type PointLabel } from './restore-points.js';

export interface StandbySummary extends Pick<
  StandbyInfo,
  'source' | 'state' | 'intervalMs' | 'delayMs' | 'failure' | 'divergence'
> {
  /**
   * The last state that all slots have reached, or null during the first copy. A backup without a
   * restore point has the number 0, and only it has the field `backup`.
   */
  readonly applied: (PointLabel & { readonly backup?: string }) | null;
  /** The state at which a promotion holds the standby. It is absent if there is none. */
  readonly limit?: string;
  /** The name of the backup that is being copied, or null if there is none. */
  readonly copying: string | null;
  /** The age of the applied point, including the delay. It is null unless the standby follows. */
  readonly lagMs: number | null;
  /** The time since the standby last applied a point or changed its state. */
  readonly unchangedMs: number;
  /** The time since the agent's last report. */
  readonly silentMs: number;
}

interface StandbyProblem {
  readonly kind:
    | 'primary_closed'
    | `standby_${'diverged' | 'agent_down' | 'failed' | 'held' | 'lagging' | 'promoting'}`;
  readonly text: string;
  readonly remedy: string;
}

/** A running agent reports several times within this period. */
const silentMsMax = 120_000;

/** Evaluates the standby record at the time `nowMs` of the standby's own clock. */
export function measureStandby(record: StandbyInfo, nowMs: number): StandbySummary {
  const { source, state, target, applied, intervalMs, delayMs, failure, divergence } = record;
  const measureAge = (timeMs: number): number => Math.max(0, Math.floor(nowMs - timeMs));
  // A point was taken before it was applied. That bound keeps a source whose clock is ahead from
  // hiding a stalled standby.
  const lagMs = applied ? measureAge(Math.min(applied.takenMs, record.sinceMs)) : null;
  return {
    source,
    state,
    applied: applied
      ? {
          number: applied.point,
          takenMs: applied.takenMs,
          ...(applied.point === 0 && { backup: applied.backup }),
        }
      : null,
    ...(typeof record.limit === 'string' && { limit: record.limit }),
    copying: target && target.backup !== '' && target.id !== applied?.id ? target.backup : null,
    lagMs: state === 'following' ? lagMs : null,
    delayMs,
    intervalMs,
    unchangedMs: measureAge(record.sinceMs),
    silentMs: measureAge(record.reportedMs),
    failure,
    divergence,
  };
}

/** Returns null unless the cluster was created as a standby. */
export function summarizeStandby(overview: ClusterOverview): StandbySummary | null {
  const { standby } = overview.topology;
  if (!standby) return null;
  return measureStandby(standby, findLeadingReply(overview)?.wallMs ?? standby.reportedMs);
}

/** Describes the standby's source, applied point and lag, or returns '' for any other cluster. */
export function describeStandby(overview: ClusterOverview): string {
  const summary = summarizeStandby(overview);
  if (summary === null) return '';
  const { source, state, applied, copying, lagMs, delayMs } = summary;
  const point = formatApplied(applied);
  if (state === 'promoted')
    return `This cluster was a standby of ${source}, and was promoted at ${point}.`;
  const delay = delayMs === 0 ? '' : ` (its delay is ${formatDuration(delayMs)})`;
  const lag = lagMs === null ? '' : `, and is ${formatDuration(lagMs)} behind${delay}`;
  return (
    `This cluster is a standby of ${source}, and serves no keys until it is promoted.\n` +
    `It has applied ${point}${lag}.${copying === null ? '' : ` It is copying the backup ${copying}.`}`
  );
}

function formatApplied(applied: StandbySummary['applied']): string {
  if (applied === null) return 'no point yet';
  if (applied.backup === undefined) return formatPoint(applied);
  return `backup ${applied.backup} from ${new Date(applied.takenMs).toISOString()}`;
}

export function listStandbyProblems(overview: ClusterOverview): StandbyProblem[] {
  const { closure } = overview.topology;
  if (closure) return [reportClosure(closure)];
  const summary = summarizeStandby(overview);
  if (summary === null || summary.state === 'promoted') return [];
  if (summary.state === 'promoting') return [reportPromotion(summary)];
  return [
    checkDivergence(summary),
    checkLimit(summary),
    checkAgent(summary),
    checkLag(summary),
  ].filter((problem) => problem !== undefined);
}

function reportClosure({ standby, sinceMs }: ClosureInfo): StandbyProblem {
  return {
    kind: 'primary_closed',
    text: `this cluster serves no keys: it was closed on ${new Date(sinceMs).toISOString()} for the promotion of ${standby}`,
    remedy:
      'If that cluster is promoted, move the clients there, and stop this one. Otherwise repeat ' +
      '`quorate standby promote --planned`, or abandon the move with `quorate standby reopen`.',
  };
}

function reportPromotion({ unchangedMs }: StandbySummary): StandbyProblem {
  return {
    kind: 'standby_promoting',
    text: `the promotion of this standby began ${formatDuration(unchangedMs)} ago, and has not finished`,
    remedy: 'Requests fail until it finishes. If `quorate standby promote` has stopped, repeat it.',
  };
}

function checkDivergence({ divergence }: StandbySummary): StandbyProblem | undefined {
  if (divergence === '') return undefined;
  return {
    kind: 'standby_diverged',
    text: `the standby's data may differ from its source: ${divergence}`,
    remedy:
      'The agent repairs it from a backup, and a promotion must wait for that. To find the cause, ' +
      'run `quorate cluster check` here, and `quorate backup verify` on the location.',
  };
}

function checkLimit({ limit }: StandbySummary): StandbyProblem | undefined {
  if (limit === undefined) return undefined;
  return {
    kind: 'standby_held',
    text: `a promotion holds the standby at ${limit}`,
    remedy:
      'Repeat `quorate standby promote` with the same options, or let the standby follow again with `quorate standby follow --resume`.',
  };
}

function checkAgent({ silentMs, failure }: StandbySummary): StandbyProblem | undefined {
  if (silentMs > silentMsMax)
    return {
      kind: 'standby_agent_down',
      text: `the standby's agent has not reported for ${formatDuration(silentMs)}${failure && `; its last failure: ${failure}`}`,
      remedy: 'Check that `quorate standby follow` is running, and that it reaches the nodes.',
    };
  if (failure === '') return undefined;
  return {
    kind: 'standby_failed',
    text: `the standby's agent is failing: ${failure}`,
    remedy: 'Correct the cause. `quorate standby follow` retries by itself.',
  };
}

function checkLag(summary: StandbySummary): StandbyProblem | undefined {
  const { lagMs, delayMs, intervalMs } = summary;
  if (lagMs === null || lagMs <= delayMs + computePointAgeMsMax(intervalMs)) return undefined;
  const reference = delayMs === 0 ? 'behind its source' : 'further behind than its delay';
  return {
    kind: 'standby_lagging',
    text: `the standby is ${formatDuration(lagMs - delayMs)} ${reference}`,
    remedy: suggestLagRemedy(summary),
  };
}

function suggestLagRemedy(summary: StandbySummary): string {
  if (summary.limit !== undefined) return 'It does not catch up while a promotion holds it.';
  if (checkAgent(summary) !== undefined) return 'It catches up once its agent works again.';
  if (summary.copying !== null) return 'It catches up once it has copied the backup.';
  return summary.unchangedMs > computePointAgeMsMax(summary.intervalMs)
    ? 'Check that the source still takes restore points: `quorate backup list LOCATION --points`.'
    : 'It is applying points. If the lag does not shrink, check its load, and the clocks of both sites.';
}
