/**
 * Migrates the slots of active keys to another shard, and cancels or pauses some of these
 * migrations.
 */
import { slotOf, type MigrationInfo, type TopologyReply } from '../../src/client/index.js';
import { tryRequest, type Fault, type NemesisContext, type Nemesis } from './nemesis.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';

const timeoutMs = 5000;
/**
 * What happens to a migration. `whole` runs undisturbed, and is listed twice to be picked more
 * often.
 */
const migrationKinds = ['whole', 'whole', 'cancelled', 'paused'] as const;
/** Up to this many slots on each side of the key's slot migrate with it. */
const neighbourSlotsMax = 30;

export const migrationNemesis: Nemesis = {
  name: 'migrate',
  holdMs: [200, 5000],
  gapMs: [500, 4000],
  probe: () => Promise.resolve(undefined),
  inject: injectMigration,
};

async function injectMigration(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { admin } = context.cluster;
  const topology = await tryRequest(() => admin.topology({ timeoutMs }));
  const move = topology && chooseSlotMove(topology, context.keys(), random);
  if (move === undefined) return undefined;
  const kind = random.pick(migrationKinds);
  const reply = await tryRequest(() =>
    admin.changeCluster({ kind: 'startMigrations', moves: [move] }, { timeoutMs }),
  );
  const [id] = reply === undefined ? [] : parseMigrationIds(reply.issued);
  const act = (action: string): Promise<unknown> =>
    admin.changeCluster({ kind: 'setMigration', id, action, reason: 'jepsen' }, { timeoutMs });
  if (kind === 'paused' && id !== undefined) await tryRequest(() => act('pause'));
  const now = async (): Promise<MigrationInfo | undefined> =>
    (await tryRequest(() => admin.topology({ timeoutMs })))?.migrations.find(
      ({ migrationId }) => migrationId === id,
    );
  let last: MigrationInfo | undefined;
  return {
    what: `migration (${kind})`,
    target: `shard ${move.source} to ${move.target}, ${countSlots(move)} slots`,
    heal: async () => {
      if (id === undefined) return;
      // The cancel or resume is rejected if the migration has already finished. If a migration
      // stays paused, the checks at the end of the run resume it.
      if (kind === 'cancelled') await tryRequest(() => act('cancel'));
      if (kind === 'paused') await tryRequest(() => act('resume'));
      await pollUntil(15_000, async () => {
        last = (await now()) ?? last;
        return last !== undefined && last.endedMs > 0;
      });
    },
    verifyEffect: () => Promise.resolve(last !== undefined && (last.hasRun || last.moved > 0)),
  };
}

interface SlotMove {
  readonly source: number;
  readonly target: number;
  readonly slots: readonly { readonly first: number; readonly last: number }[];
}

/** Chooses the slot of a random active key, some neighbouring slots, and a target shard. */
function chooseSlotMove(
  { slots, shards }: TopologyReply,
  keys: readonly string[],
  random: Random,
): SlotMove | undefined {
  const slot = slotOf(Buffer.from(random.pick(keys)));
  const range = slots.find(({ first, last }) => slot >= first && slot <= last);
  const source = range?.shardId;
  const targets = shards.map(({ shardId }) => shardId).filter((shard) => shard !== source);
  if (range === undefined || source === undefined || targets.length === 0) return undefined;
  const first = Math.max(range.first, slot - random.integer(0, neighbourSlotsMax));
  const last = Math.min(range.last, slot + random.integer(0, neighbourSlotsMax));
  return { source, target: random.pick(targets), slots: [{ first, last }] };
}

function countSlots({ slots }: SlotMove): number {
  return slots.reduce((sum, { first, last }) => sum + last - first + 1, 0);
}

function parseMigrationIds(issued: string): readonly number[] {
  const { migrations = [] } = JSON.parse(issued) as { migrations?: number[] };
  return migrations;
}
