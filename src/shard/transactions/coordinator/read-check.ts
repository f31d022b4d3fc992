/** Validates a round that writes nothing, after its last read. All values were then current at once. */
import type { GroupId } from '../../../../raft/index.js';
import type { RoundId, SlotRead } from '../../apply/transactions/part.js';
import type { TransactionLink } from '../calls.js';
import { classifyRefusal, keysPerCallMax, type RoundCalls } from './round-calls.js';

export interface ReadCheck {
  readonly calls: RoundCalls;
  readonly reach: TransactionLink['nearestOf'];
  /** The round whose reservations end with the check. */
  readonly round: RoundId | undefined;
}

/** Rejects with `RoundInterrupted` if a read is no longer valid. */
export async function checkReads(
  readsByShard: ReadonlyMap<GroupId, readonly SlotRead[]>,
  { calls, reach, round }: ReadCheck,
): Promise<void> {
  // One node may answer for all shards in the same event-loop tick, so their calls share a limit.
  const keysMax = Math.ceil((2 * keysPerCallMax) / readsByShard.size);
  const checks = [...readsByShard].map(async ([shard, all]) => {
    for (const { reads, isLast } of divideReads(all, keysMax)) {
      const request = { round: isLast ? round : undefined, reads };
      const vote = await calls.ask({ shard, send: () => reach(shard).check(request) });
      if (vote !== 'valid') calls.fail(classifyRefusal(vote));
    }
  });
  await Promise.all(checks);
}

/** Divides reads into the calls that carry them, each with fewer than twice `keysMax` keys. */
function* divideReads(
  all: readonly SlotRead[],
  keysMax: number,
): Generator<{ readonly reads: readonly SlotRead[]; readonly isLast: boolean }> {
  let reads: SlotRead[] = [];
  let keys = 0;
  for (const { slot, change, readSet } of all)
    for (let at = 0; at === 0 || at < readSet.length; at += keysMax) {
      if (keys >= keysMax) {
        yield { reads, isLast: false };
        [reads, keys] = [[], 0];
      }
      const some = readSet.slice(at, at + keysMax);
      reads.push({ slot, change, readSet: some });
      keys += some.length;
    }
  yield { reads, isLast: true };
}
