/**
 * Runs a flush while a *fence* on each of its shards keeps transactions out
 * (shard/transactions/participant/fences.ts). Shards flush at different moments, so an LMOVE could
 * otherwise carry an element from a slot that is still full into one that is already empty.
 *
 * Invariant: a flush succeeds only if all fences were closed before its first deletion, and
 * have held until after its last. Otherwise it runs again. test/models/flush.pml is the model.
 */
import { heavyRoundWaitMsMax } from '../../config/job-budget.js';
import { FenceStep, type FenceShardRequest } from '../../../proto/messages.js';
import { unavailableError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { SlotSpan } from '../../slots/slot-spans.js';
import { toKvError } from '../../wire/status.js';
import { partlyAppliedError } from './partial-failure.js';

const attemptsMax = 3;
const renewalIntervalMs = 1000;

export interface FlushFencesOptions {
  readonly clock: Clock;
  /** This node's id, which makes the ids of its fences unique. */
  readonly node: number;
  /** Lists the shards that have keys of these hash slots, as far as this node knows now. */
  readonly listShards: (slots: readonly SlotSpan[]) => readonly number[];
  /** Calls the shard's leader. Rejects with KvError. */
  readonly call: (request: FenceShardRequest) => Promise<{ readonly succeeded: boolean }>;
}

type SendStep = (step: FenceShardRequest['step']) => Promise<boolean>;

export class FlushFences {
  private readonly options: FlushFencesOptions;
  private fenceCount = 0;

  constructor(options: FlushFencesOptions) {
    this.options = options;
  }

  /** Fences the hash slots and calls `flush`, and repeats both if a fence was lost. Rejects with KvError. */
  async run(slots: readonly SlotSpan[], flush: () => Promise<void>): Promise<void> {
    let flushCount = 0;
    try {
      for (let attempt = 0; attempt < attemptsMax; attempt++)
        if (await this.attempt(slots, () => flush().then(() => void flushCount++))) return;
      throw notFencedError('leaders changed, slots moved, or the deletion took too long');
    } catch (error) {
      throw flushCount > 0 ? partlyAppliedError(toKvError(error)) : error;
    }
  }

  private async attempt(slots: readonly SlotSpan[], flush: () => Promise<void>): Promise<boolean> {
    const { clock, node, listShards, call } = this.options;
    const shards = listShards(slots);
    const fenceId = `${node}-${clock.wallMs()}-${++this.fenceCount}`;
    const send: SendStep = async (step) => {
      const calls = shards.map((shardId) => call({ shardId, fenceId, slots: [...slots], step }));
      return (await Promise.all(calls)).every(({ succeeded }) => succeeded);
    };
    // If a shard is unreachable, its fence expires there, and counts as lost here.
    const trySend: SendStep = (step) => send(step).catch(() => false);
    const stopRenewals = clock.every(renewalIntervalMs, () => void trySend(FenceStep.FENCE_RENEW));
    let isFlushed = false;
    let released: Promise<boolean>;
    try {
      if (await this.closeFences(send)) {
        await flush();
        isFlushed = true;
      }
    } finally {
      stopRenewals();
      released = trySend(FenceStep.FENCE_RELEASE);
    }
    // A slot that has moved to a shard without a fence was open to transactions there.
    return isFlushed && (await released) && listShards(slots).every((id) => shards.includes(id));
  }

  /** No fence closes until all shards are reachable and free of heavy rounds. */
  private async closeFences(send: SendStep): Promise<boolean> {
    const { clock } = this.options;
    const deadlineMs = clock.monotonicMs() + heavyRoundWaitMsMax;
    try {
      while (clock.monotonicMs() < deadlineMs)
        if (await send(FenceStep.FENCE_DRAIN)) return await send(FenceStep.FENCE_CLOSE);
    } catch (cause) {
      const error = toKvError(cause);
      // These steps change no data, so one whose reply is lost only costs an attempt.
      if (error.outcome === 'unknown') return false;
      throw error;
    }
    throw notFencedError(`a large one did not end within ${heavyRoundWaitMsMax / 1000} s`);
  }
}

function notFencedError(reason: string): KvError {
  return unavailableError(
    `the flush could not keep transactions out, because ${reason}: try again`,
  );
}
