/**
 * Migrations that get nowhere, as far as the metadata group sees it: not a slot was handed over, nor did
 * the state change, for a long time. Sources give up by themselves, unless they have no leader, or stand
 * still for an unforeseen reason: so that is logged, once each time.
 */
import { getSetting } from '../../meta/settings.js';
import type { MigrationRecord, Topology } from '../../meta/topology.js';

/** One slot may take longer than `migrationGiveUpMs` as long as bytes flow; so many times that is said. */
const stallFactor = 10;

interface ObservedMigration {
  readonly migration: MigrationRecord;
  /** Monotonic. */
  readonly sinceMs: number;
  isReported: boolean;
}

export class MigrationStallDetector {
  private readonly observed = new Map<number, ObservedMigration>();

  /** `nowMs`: monotonic. Sentences about those that have got nowhere for too long, and were not told. */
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

  /** Somebody else leads, or this node stood still: nothing counts of what it did not see. */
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
    `made no progress for ${Math.round(ms / 1000)} s: check the leaders of both shards`
  );
}
