/** A client's batch of writes, which is split if only some of its slots are blocked. */
import { toMapKey } from '../../runtime/bytes.js';
import type { KvError } from '../../runtime/errors.js';
import type { CommandResult, Write, WriteResult } from '../apply/command.js';
import { listWriteKeys, refused } from '../apply/commands/write-slot.js';
import type { Call } from '../base/call.js';
import type { SlotPosition } from '../reads/slot-position.js';

/** A command's results, with the slot positions that it reached. */
export interface AppliedWrites extends CommandResult {
  /**
   * Returns the position of a key's slot. Call this within the callback; later it may include newer
   * writes.
   */
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

export type WriteCallback = (error: KvError | undefined, result: AppliedWrites | undefined) => void;

export interface WriteRequest {
  readonly writes: readonly Write[];
  readonly call: Call;
  readonly done: WriteCallback;
}

/**
 * Returns one request for each group of indexes into `writes`, and answers the batch once all are
 * answered. If a group fails without effect while another is applied, its writes are refused as
 * `moving`, which clients retry one by one.
 */
export function splitWrites(
  { writes, call, done }: WriteRequest,
  groups: readonly (readonly number[])[],
): readonly WriteRequest[] {
  const results: WriteResult[] = writes.map(() => refused('moving'));
  const positions = new Map<string, readonly SlotPosition[]>();
  const errors: KvError[] = [];
  let logTimeMs = 0;
  let unanswered = groups.length;
  const answer = (): void => {
    const unknown = errors.find(({ outcome }) => outcome === 'unknown');
    const error = unknown ?? (errors.length === groups.length ? errors[0] : undefined);
    const getPositions = (key: Uint8Array): readonly SlotPosition[] =>
      positions.get(toMapKey(key)) ?? [];
    if (error?.outcome === 'notApplied') call.markNotApplied();
    done(error, error === undefined ? { logTimeMs, results, getPositions } : undefined);
  };
  return groups.map((indexes) => {
    const own = indexes.flatMap((n) => writes[n] ?? []);
    const groupCall = call.createChild();
    const onAnswer: WriteCallback = (error, applied) => {
      // The request takes over the group's mark, because the router may retry it with the same call.
      if (groupCall.mayHaveApplied) call.markMayHaveApplied();
      groupCall.markNotApplied();
      if (error !== undefined) errors.push(error);
      if (applied !== undefined) {
        logTimeMs = Math.max(logTimeMs, applied.logTimeMs);
        for (const [at, result] of applied.results.entries()) results[indexes[at] ?? 0] = result;
        // The slot may have left this shard by the time that the last group is answered.
        for (const key of own.flatMap(({ operation }) => listWriteKeys(operation)))
          positions.set(toMapKey(key), applied.getPositions(key));
      }
      if (--unanswered === 0) answer();
    };
    return { writes: own, call: groupCall, done: onAnswer };
  });
}
