/**
 * Counts Redis commands. /metrics reports totals since the node started, and INFO reports them
 * since the last CONFIG RESETSTAT.
 */

/** The stats of one Redis command, as INFO commandstats reports them. */
export interface CommandStats {
  /** The number of executions, including those that failed. */
  readonly calls: number;
  /** The total execution time of all calls. */
  readonly seconds: number;
  /** The number of commands that were rejected before execution. */
  readonly rejected: number;
  readonly failed: number;
}

interface CommandCounter {
  seconds: number;
  /** The number of commands with a wrong number of arguments. */
  malformed: number;
  /** Reply counts by Redis error code, such as MOVED. Successful replies have the key ''. */
  readonly replies: Map<string, number>;
}

/** These Redis error codes mean that the command was not executed. */
const rejectionCodes: ReadonlySet<string> = new Set(
  'MOVED,ASK,CROSSSLOT,CLUSTERDOWN,TRYAGAIN,TIMEOUT,OOM'.split(','),
);

export class CommandCounts {
  private readonly countersByCommand = new Map<string, CommandCounter>();
  /** The totals at the last reset, which `stats()` subtracts. */
  private statsAtLastReset: ReadonlyMap<string, CommandStats> = new Map();

  /** Counts `count` commands, each of which took `seconds`. */
  add(command: string, error: string, seconds: number, count = 1): void {
    const counter = this.getCounter(command);
    counter.seconds += seconds * count;
    counter.replies.set(error, (counter.replies.get(error) ?? 0) + count);
  }

  addMalformed(command: string): void {
    this.getCounter(command).malformed++;
    this.add(command, 'ERR', 0);
  }

  /** Yields the reply counts since the node started. */
  *replies(): Iterable<readonly [command: string, error: string, count: number]> {
    for (const [command, { replies }] of this.countersByCommand)
      for (const [error, count] of replies) yield [command, error, count];
  }

  reset(): void {
    this.statsAtLastReset = new Map(
      [...this.countersByCommand].map(([command, count]) => [command, computeStats(count)]),
    );
  }

  /** Yields the stats since the last reset, omitting commands that were not used. */
  *stats(): Iterable<readonly [command: string, figures: CommandStats]> {
    for (const [command, count] of this.countersByCommand) {
      const now = computeStats(count);
      const before = this.statsAtLastReset.get(command) ?? {
        calls: 0,
        seconds: 0,
        rejected: 0,
        failed: 0,
      };
      const since = {
        calls: now.calls - before.calls,
        seconds: now.seconds - before.seconds,
        rejected: now.rejected - before.rejected,
        failed: now.failed - before.failed,
      };
      if (since.calls + since.rejected > 0) yield [command, since];
    }
  }

  private getCounter(command: string): CommandCounter {
    const known = this.countersByCommand.get(command);
    if (known !== undefined) return known;
    const count = { seconds: 0, malformed: 0, replies: new Map<string, number>() };
    this.countersByCommand.set(command, count);
    return count;
  }
}

function computeStats({ seconds, malformed, replies }: CommandCounter): CommandStats {
  let [all, rejected, done] = [0, malformed, 0];
  for (const [error, count] of replies) {
    all += count;
    if (error === '') done += count;
    if (rejectionCodes.has(error)) rejected += count;
  }
  return { calls: all - rejected, seconds, rejected, failed: all - rejected - done };
}
