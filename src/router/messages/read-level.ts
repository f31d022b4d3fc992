/** Parses the consistency level of a read request. */
import { invalid } from '../../runtime/errors.js';
import { ReadLevel } from '../../../proto/messages.js';
import type { ReadLevel as Level } from '../../shard/shard.js';
import type { Positions } from './session-token.js';

export type { Level };

const linearizableLevel: Level = { kind: 'linearizable' };
const leaseLevel: Level = { kind: 'lease' };
const stalenessMsDefault = 5000;

/** The request fields that select the read level. */
interface LevelFields {
  readonly level?: number;
  readonly maxStalenessMs?: number;
}

/**
 * Returns a request's read level; `positions` comes from its session token. Throws KV_INVALID for
 * an unknown level.
 */
export function parseReadLevel(
  { level, maxStalenessMs = 0 }: LevelFields,
  positions: Positions,
): Level {
  switch (level ?? ReadLevel.LINEARIZABLE) {
    case ReadLevel.LINEARIZABLE:
      return linearizableLevel;
    case ReadLevel.LEASE:
      return leaseLevel;
    case ReadLevel.STALE:
      return { kind: 'stale', maxStalenessMs: maxStalenessMs || stalenessMsDefault };
    case ReadLevel.AT_LEAST:
      // The default must be finite, so that a replica that has never caught up (infinite age) still
      // fails the check.
      return {
        kind: 'atLeast',
        positions,
        maxStalenessMs: maxStalenessMs || Number.MAX_SAFE_INTEGER,
      };
    default:
      throw invalid(
        `read level ${level} does not exist: ` +
          'use LINEARIZABLE (0), LEASE (1), STALE (2) or AT_LEAST (3)',
      );
  }
}
