/**
 * Detects stalled migrations on the metadata leader: those with no handover and no state change for
 * a long time. A source shard normally fails a stalled migration by itself, but cannot do so if it
 * has no leader or hangs. The controller logs each such stall once, and the status shows it while
 * it lasts.
 */
import type { AutopilotProblem } from '../../../proto/messages.js';
import { getSetting } from '../../meta/topology/settings.js';
import type { MigrationRecord, Topology } from '../../meta/topology/topology.js';

/**
 * A stall is reported after this multiple of `migrationGiveUpMs`, because copying one large slot
 * may legitimately take longer than that setting.
 */
const stallFactor = 10;

interface ObservedMigration {
  readonly migration: MigrationRecord;
  /** The monotonic time at which the migration last made progress. */
  readonly sinceMs: number;
  isReported: boolean;
}

export class MigrationStallDetector {
  private readonly observed = new Map<number, ObservedMigration>();

  /**
   * Returns a warning for each stalled migration that has not been reported yet. `nowMs` is
   * monotonic time.
   */
  detectStalls({ migrations, settings }: Topology, nowMs: number): readonly string[] {
    const active = migrations.filter(
      ({ state }) => state === 'running' || state === 'cancelling' || state === 'failing',
    );
    for (const id of this.observed.keys())
      if (!active.some((each) => each.id === id)) this.observed.delete(id);
    const limitMs = stallFactor * getSetting(settings, 'migrationGiveUpMs');
    const warnings: string[] = [];
    for (const migration of active) {
      const known = this.observed.get(migration.id);
      if (known === undefined || hasProgressed(known.migration, migration))
        this.observed.set(migration.id, { migration, sinceMs: nowMs, isReported: false });
      else if (!known.isReported && nowMs - known.sinceMs >= limitMs) {
        known.isReported = true;
        warnings.push(describeStall(migration, nowMs - known.sinceMs));
      }
    }
    return warnings;
  }

  /** Lists the stalls that `detectStalls` has reported, and that still last. */
  listProblems(nowMs: number): AutopilotProblem[] {
    return [...this.observed.values()]
      .filter(({ isReported }) => isReported)
      .map(({ migration, sinceMs }) => ({
        kind: 'migration_blocked',
        subject: 0,
        text: describeStall(migration, nowMs - sinceMs),
        remedy: '',
      }));
  }

  /**
   * Discards all observations. Called when this node loses leadership or stalls, because it may
   * have missed progress.
   */
  reset(): void {
    this.observed.clear();
  }
}

function hasProgressed(before: MigrationRecord, now: MigrationRecord): boolean {
  return before.moved !== now.moved || before.state !== now.state;
}

function describeStall({ id, state, source, target, slots }: MigrationRecord, ms: number): string {
  const first = slots[0]?.first ?? 0;
  return (
    `migration ${id} (from slot ${first} on, shard ${source} to shard ${target}) is ${state} and has ` +
    `made no progress for ${Math.round(ms / 1000)} s: check the leaders of both shards, and see quorate migration show ${id}`
  );
}
