/**
 * Serves `Await`, with which the coordinator of a blocked command waits for a key of this shard. A
 * wait only reads: it never removes an element, and it holds no reservation.
 */
import type { Clock } from '../../../runtime/clock.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { isServing } from '../../migration/slot-state.js';
import { readError } from '../../base/shard-errors.js';
import type { AwaitRequest } from '../calls.js';
import { findVisibleRevision, type SlotKey, type ParticipantReader } from './participant-reader.js';

const waitsMax = 10_000;

interface KeyWait {
  /** Returns true if the key must be read again. */
  readonly isDue: () => boolean;
  readonly wake: () => void;
}

export interface KeyWaitsOptions {
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly reader: ParticipantReader;
  readonly isLeading: () => boolean;
}

export class KeyWaits {
  private readonly options: KeyWaitsOptions;
  private readonly waits = new Set<KeyWait>();
  /** Set only while there are waits, so that applying a batch costs nothing extra otherwise. */
  private stopListening: (() => void) | undefined;

  constructor(options: KeyWaitsOptions) {
    this.options = options;
  }

  async awaitChange({ key, revision, timeoutMs }: AwaitRequest): Promise<'changed' | 'timedOut'> {
    const { machine, clock, reader, isLeading } = this.options;
    if (this.waits.size >= waitsMax) throw readError('overloaded');
    const located = reader.locate(key);
    const { slot } = located;
    const untilMs = clock.monotonicMs() + timeoutMs;
    const hasLeft = (): boolean => !isLeading() || !this.isServedIn(located);
    while (!hasLeft()) {
      const { change } = machine.live.slotState(slot);
      const { layoutVersion } = machine;
      const [head] = await reader.readValues([located], true);
      if (hasLeft() || findVisibleRevision(head, machine.logTimeMs) !== revision) break;
      if (clock.monotonicMs() >= untilMs) return 'timedOut';
      await this.sleep(
        untilMs,
        () =>
          machine.live.slotState(slot).change !== change || machine.layoutVersion !== layoutVersion,
      );
    }
    return 'changed';
  }

  onLeadershipLost(): void {
    for (const { wake } of this.waits) wake();
  }

  private isServedIn({ slot, key }: SlotKey): boolean {
    const { live } = this.options.machine;
    return live.findSlot(key) === slot && isServing(live.slotState(slot));
  }

  /** Resolves after the first applied batch that makes `isDue` true, or at `untilMs`. */
  private sleep(untilMs: number, isDue: () => boolean): Promise<void> | undefined {
    const { machine, clock } = this.options;
    if (isDue()) return undefined;
    this.stopListening ??= machine.history.listen(() => {
      for (const wait of this.waits) if (wait.isDue()) wait.wake();
    });
    return new Promise((resolve) => {
      const wake = (): void => {
        cancelTimer();
        this.waits.delete(wait);
        resolve();
        if (this.waits.size > 0) return;
        this.stopListening?.();
        this.stopListening = undefined;
      };
      const wait = { isDue, wake };
      const cancelTimer = clock.after(Math.ceil(untilMs - clock.monotonicMs()), wake);
      this.waits.add(wait);
    });
  }
}
