/** Follows the log entries of staged rounds: it checks their pieces, and counts what they overlap with. */
import type { GroupId } from '../../../raft/index.js';
import { readMachineRecords } from '../../../src/shard/apply/codecs/machine-records.js';
import type { PreparedRound } from '../../../src/shard/apply/transactions/lock-table.js';
import { formatRoundId } from '../../../src/shard/apply/transactions/part.js';
import type { RoundEvent } from '../../../src/shard/apply/transactions/stored-rounds.js';
import { isPin } from '../../../src/slots/pins.js';
import { stateMachineKey } from '../../../storage/index.js';
import type { NodeWorld, SimNode } from '../node/sim-node.js';
import type { TxnWorld } from './txn-world.js';

/** Names the entry that a staged round has last logged on a shard, such as "piece 2 stored". */
export function nameStagedStep({ progress }: PreparedRound): string | undefined {
  if (progress === undefined) return undefined;
  if (progress.appliedPieces > 0) return `piece ${progress.appliedPieces} applied`;
  if (progress.storedPieces > 0) return `piece ${progress.storedPieces} stored`;
  return progress.nextNumber === 1 ? 'locked' : 'time moved';
}

/** Follows a process that has not applied anything yet. */
export function followStagedRounds(world: TxnWorld, { port, life }: SimNode): void {
  const { coverage } = world;
  port?.components.shards.onShardOpened(({ id, machine, group, shard }) => {
    const listStaged = (): readonly PreparedRound[] =>
      [...machine.locks.rounds()].filter(({ progress }) => progress !== undefined);
    machine.onRoundEvent((event) => {
      if (event.kind === 'loaded' && listStaged().some(({ progress }) => progress?.storedPieces))
        coverage.count('pieces installed by a snapshot');
      if (event.kind === 'finished') checkEnd(world, id, event);
      if (event.kind !== 'advanced' || !event.prepared.isFinishing) return;
      const { slots } = event.prepared;
      if (slots.some(isPin)) coverage.count('piece applied to a pin');
      if ([...shard.slotsInMigration].some((slot) => slots.includes(slot)))
        coverage.count('piece applied during a migration');
    });
    life?.onEnd(() => {
      for (const { isFinishing } of group.isLeader ? listStaged() : [])
        coverage.count(`leader died while ${isFinishing ? 'applying' : 'storing'} pieces`);
    });
  });
}

function checkEnd(
  { sim, coverage }: TxnWorld,
  shard: GroupId,
  { prepared: { round, progress }, decision }: Extract<RoundEvent, { kind: 'finished' }>,
): void {
  if (progress === undefined) return;
  const { storedPieces, appliedPieces } = progress;
  if (appliedPieces !== (decision === 'committed' ? storedPieces : 0))
    sim.fail(
      new Error(
        `shard ${shard} has ${decision} ${formatRoundId(round)} at ${JSON.stringify(progress)}`,
      ),
    );
  if (storedPieces > 1) coverage.count(`several pieces ${decision}`);
}

/** Throws if an engine still has a record of a staged round. Call it when no lock remains. */
export async function requireNoPieces({ nodes }: NodeWorld): Promise<void> {
  for (const { id: node, port, engine } of nodes)
    for (const { id, machine } of port?.components.shards.all() ?? [])
      for (const kind of ['locked/', 'staged/', 'piece/'])
        await readMachineRecords(
          engine,
          stateMachineKey(machine.prefix, kind),
          () => Promise.resolve(),
          (name) => {
            throw new Error(`shard ${id} on node ${node} still has ${kind}${name}`);
          },
        );
}
