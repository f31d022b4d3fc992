/**
 * Runs the collection checks that callers start and poll over RPC, because one check may take hours.
 * A run lives only in the leader's memory, and ends when nobody polls it. Its caller starts another run
 * for the slots that are left. Both calls may be repeated, so a lost reply loses no finding.
 */
import { messageOf, overloadedError } from '../../runtime/errors.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { timeSliceMs } from '../../runtime/time-slice.js';
import { nextTick, sleep } from '../../runtime/waits.js';
import type { Slot } from '../../slots/slot.js';
import { toSortedSpans, type SlotSpan } from '../../slots/slot-spans.js';
import { abandonedError } from '../base/shard-errors.js';
import {
  checkCollections,
  type CheckTask,
  type CollectionCheckerOptions,
  type Finding,
} from './collection-checker.js';

/** A shard runs at most this many checks at the same time. */
const activeRunsMax = 2;
/** A shard remembers at most this many deep checks, including those that have ended. */
const knownRunsMax = 16;
/** A run is forgotten if it is not polled for this long. */
export const idleMsMax = 20_000;
/** A poll waits this long for the run to end. */
const pollWaitMs = 500;
/** A poll returns at most this many findings, and a run waits while more are unread. */
const findingsPerPollMax = 50;
/** A run rests for as long as it has worked, but no longer than this. */
const restMsMax = 50;
/** A background check pauses this many times longer than a foreground one, because nobody waits for it. */
const backgroundRestFactor = 9;

export interface CheckProgress {
  readonly findings: readonly Finding[];
  /** The slots checked so far. The list is withheld until the caller has received all findings. */
  readonly checkedSlots: readonly SlotSpan[];
  /** The number of collections in `checkedSlots`. */
  readonly collections: number;
  readonly records: number;
  readonly isDone: boolean;
  /** The reason why the run has ended early, or ''. */
  readonly error: string;
}

interface RunRequest extends Pick<CheckTask, 'shouldRepair' | 'skippedSlots'> {
  readonly inBackground?: boolean;
}

export class CheckRuns {
  private readonly options: CollectionCheckerOptions;
  private readonly runs = new Map<string, CheckRun>();

  constructor(options: CollectionCheckerOptions) {
    this.options = options;
  }

  /** Starts a run, unless one with this id exists. Throws KvError if too many are running. */
  start(id: string, request: RunRequest): void {
    const { runs, options } = this;
    if (runs.has(id)) return;
    const ended = [...runs.values()].filter(({ isDone }) => isDone);
    if (runs.size - ended.length >= activeRunsMax)
      throw overloadedError(
        `${activeRunsMax} checks of this shard's collections are running, which is the limit: try again later`,
        { retryAfterMs: 1000, limit: activeRunsMax },
      );
    if (runs.size >= knownRunsMax) ended[0]?.close();
    runs.set(id, new CheckRun(options, request, () => runs.delete(id)));
  }

  /** Reports on a run, whose first `readCount` findings the caller has already received. */
  async poll(id: string, readCount: number): Promise<CheckProgress> {
    const progress = await this.runs.get(id)?.poll(readCount);
    const error = 'the leader of the shard has changed, or has given up the check';
    return (
      progress ?? {
        findings: [],
        checkedSlots: [],
        collections: 0,
        records: 0,
        isDone: true,
        error,
      }
    );
  }

  close(): void {
    for (const run of this.runs.values()) run.close();
  }
}

class CheckRun {
  isDone = false;
  private readonly clock: Clock;
  private readonly onClosed: () => void;
  private readonly unreadFindings: Finding[] = [];
  private readCount = 0;
  private readonly checkedSlots: Slot[] = [];
  private collections = 0;
  private records = 0;
  private error = '';
  private isClosed = false;
  private restedAtMs: number;
  private readonly restFactor: number;
  private cancelIdleTimer: Cancel;
  private readonly finished = new AbortController();

  constructor(options: CollectionCheckerOptions, request: RunRequest, onClosed: () => void) {
    this.clock = options.clock;
    this.onClosed = onClosed;
    this.restFactor = request.inBackground === true ? backgroundRestFactor : 1;
    this.restedAtMs = this.clock.monotonicMs();
    this.cancelIdleTimer = this.clock.after(idleMsMax, () => this.close());
    void checkCollections(options, {
      ...request,
      pause: () => this.pause(),
      onFinding: (finding) => this.unreadFindings.push(finding),
      onRead: (records) => (this.records += records),
      onSlotChecked: (slot, collections) => {
        this.checkedSlots.push(slot);
        this.collections += collections;
      },
    })
      .catch((cause: unknown) => (this.error = messageOf(cause)))
      .finally(() => {
        this.isDone = true;
        this.finished.abort();
      });
  }

  async poll(readCount: number): Promise<CheckProgress> {
    const { unreadFindings } = this;
    this.cancelIdleTimer();
    this.cancelIdleTimer = this.clock.after(idleMsMax, () => this.close());
    this.readCount += unreadFindings.splice(0, Math.max(0, readCount - this.readCount)).length;
    if (!this.isDone && unreadFindings.length < findingsPerPollMax)
      await sleep(this.clock, pollWaitMs, this.finished.signal);
    const hasMore = unreadFindings.length > findingsPerPollMax;
    return {
      findings: unreadFindings.slice(0, findingsPerPollMax),
      checkedSlots: hasMore ? [] : toSortedSpans(this.checkedSlots),
      collections: hasMore ? 0 : this.collections,
      records: this.records,
      isDone: this.isDone && !hasMore,
      error: this.error,
    };
  }

  close(): void {
    this.isClosed = true;
    this.cancelIdleTimer();
    this.onClosed();
  }

  /** Leaves at least half of the event loop's time to clients. */
  private async pause(): Promise<void> {
    const { clock } = this;
    const workedMs = clock.monotonicMs() - this.restedAtMs;
    if (workedMs < timeSliceMs) await nextTick(clock);
    else await this.rest(this.restFactor * Math.min(workedMs, restMsMax));
    while (this.unreadFindings.length > findingsPerPollMax && !this.isClosed)
      await this.rest(restMsMax);
    if (this.isClosed) throw abandonedError();
  }

  private async rest(ms: number): Promise<void> {
    await sleep(this.clock, ms);
    this.restedAtMs = this.clock.monotonicMs();
  }
}
