/**
 * Schedules faults. Each nemesis runs on its own seeded timer, so faults overlap. An exclusive
 * fault waits until all others have healed, and blocks new ones while it is active.
 */
import { once, setMaxListeners } from 'node:events';
import { findIneffectiveNemeses, type RequiredEffects } from './coverage.js';
import type { FaultSpan } from '../src/testing/history/history.js';
import type { Fault, NemesisContext, Nemesis } from './nemesis/nemesis.js';
import type { Random } from './random.js';

export interface ScheduleOptions {
  /** The cluster and the shared state into which faults are injected. */
  readonly field: NemesisContext;
  readonly nemeses: readonly Nemesis[];
  readonly random: Random;
  readonly durationMs: number;
  /** Multiplies each nemesis's pause between two faults. */
  readonly gapFactor: number;
  /** For each kind of fault, how many must have an effect before the run may end. */
  readonly effectsWanted: RequiredEffects;
  /** The scheduler calls this once the duration has passed. While it returns false, the run is extended. */
  readonly hasEnoughOperations: (spans: readonly FaultSpan[]) => boolean;
  readonly nowNs: () => number;
  /** Prints a progress line. */
  readonly say: (line: string) => void;
}

const extensionMsMin = 120_000;
const coverageCheckIntervalMs = 250;

export class FaultScheduler {
  /** The faults that have healed so far, each with its start and end time. */
  readonly spans: FaultSpan[] = [];
  private readonly options: ScheduleOptions;
  private readonly faultLock = new FaultLock();
  private isPastDuration = false;
  private readonly stopController = new AbortController();

  constructor(options: ScheduleOptions) {
    this.options = options;
    // Every nemesis adds a listener to this signal.
    setMaxListeners(options.nemeses.length + 1, this.stopController.signal);
  }

  /**
   * Injects faults, and resolves when the duration has passed and every fault has healed. The run
   * is extended while a nemesis has had too few effective faults, or too few operations have
   * succeeded, by up to its duration or two minutes, whichever is longer. Rejects if a fault cannot
   * be healed.
   */
  async run(): Promise<void> {
    const { durationMs } = this.options;
    const over = (): void => {
      this.isPastDuration = true;
      if (this.hasEnoughCoverage()) this.stop();
      else timer = setTimeout(over, coverageCheckIntervalMs);
    };
    let timer = setTimeout(over, durationMs);
    const lastTimer = setTimeout(
      () => {
        this.stop();
      },
      durationMs + Math.max(durationMs, extensionMsMin),
    );
    try {
      const { nemeses, random } = this.options;
      const each = nemeses.map((nemesis) =>
        this.runNemesisLoop(nemesis, random.split(nemesis.name)),
      );
      const ended = await Promise.allSettled(each);
      const failed = ended.find((result) => result.status === 'rejected');
      if (failed !== undefined) throw failed.reason;
      // A run without nemeses must also last until it is stopped.
      const { signal } = this.stopController;
      if (!signal.aborted) await once(signal, 'abort');
    } finally {
      clearTimeout(timer);
      clearTimeout(lastTimer);
    }
  }

  private hasEnoughCoverage(): boolean {
    const { nemeses, effectsWanted, hasEnoughOperations } = this.options;
    const names = nemeses.map(({ name }) => name);
    const ineffective = findIneffectiveNemeses(names, this.spans, effectsWanted);
    return ineffective.length === 0 && hasEnoughOperations(this.spans);
  }

  /** Heals the active faults and injects no more. */
  stop(): void {
    this.stopController.abort();
  }

  private async runNemesisLoop(nemesis: Nemesis, random: Random): Promise<void> {
    const { signal } = this.stopController;
    const { gapFactor } = this.options;
    const [gapMsMin, gapMsMax] = nemesis.gapMs;
    // The first fault comes early, so that even a short run gets some.
    let gapMs = random.integer(0, gapMsMin);
    try {
      while (!signal.aborted) {
        await sleepUnlessAborted(gapMs * gapFactor, signal);
        gapMs = random.integer(gapMsMin, gapMsMax);
        const holdMs = random.integer(...nemesis.holdMs);
        const leave = await this.faultLock.acquire(nemesis.isAlone === true);
        try {
          if (!signal.aborted) await this.injectAndHealFault(nemesis, random, holdMs);
        } finally {
          leave();
        }
      }
    } catch (error) {
      this.stop();
      throw new Error(`${nemesis.name}: ${String(error)}`, { cause: error });
    }
  }

  private async injectAndHealFault(
    nemesis: Nemesis,
    random: Random,
    holdMs: number,
  ): Promise<void> {
    const { field, nowNs, say } = this.options;
    const fromNs = nowNs();
    const fault: Fault | undefined = await nemesis.inject(field, random);
    if (fault === undefined) return;
    const name = `${nemesis.name}: ${fault.what} ${fault.target}`;
    say(`+ ${name}`);
    await sleepUnlessAborted(holdMs, this.stopController.signal);
    await fault.heal();
    const hadEffect = await fault.verifyEffect();
    const toNs = nowNs();
    say(`- ${name}, ${Math.round((toNs - fromNs) / 1e6)} ms${hadEffect ? '' : ', WITHOUT EFFECT'}`);
    const { what, target } = fault;
    this.spans.push({ nemesis: nemesis.name, what, target, fromNs, toNs, hadEffect });
    if (this.isPastDuration && this.hasEnoughCoverage()) this.stop();
  }
}

/**
 * A readers-writer lock: ordinary faults share it, and a fault that must run alone holds it
 * exclusively. A waiting exclusive fault goes before all faults that arrive later.
 */
class FaultLock {
  private sharedHolderCount = 0;
  /** Resolves when the most recently queued exclusive fault releases the lock. */
  private alone: Promise<void> = Promise.resolve();
  private readonly exclusiveWaiters: (() => void)[] = [];

  async acquire(alone: boolean): Promise<() => void> {
    if (!alone) {
      await this.alone;
      this.sharedHolderCount++;
      return () => {
        this.sharedHolderCount--;
        if (this.sharedHolderCount === 0)
          for (const wake of this.exclusiveWaiters.splice(0)) wake();
      };
    }
    const before = this.alone;
    let leave = (): void => undefined;
    this.alone = new Promise((resolve) => (leave = resolve));
    await before;
    while (this.sharedHolderCount > 0)
      await new Promise<void>((resolve) => this.exclusiveWaiters.push(resolve));
    return leave;
  }
}

/** Sleeps for `ms`, or until `signal` aborts. */
function sleepUnlessAborted(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      signal.removeEventListener('abort', end);
      resolve();
    };
    const timer = setTimeout(end, ms);
    if (signal.aborted) end();
    else signal.addEventListener('abort', end);
  });
}
