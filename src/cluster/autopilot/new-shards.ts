/**
 * Completes the commands that create shards with the nodes and slots of those shards. The proposer
 * does this, because `apply` cannot see figures. A command that `apply` will reject is left as it is,
 * so that the operator gets that rejection's message.
 */
import { autopilotModes } from '../../config/autopilot.js';
import { hasFeature } from '../../config/level.js';
import { applyCommand } from '../../meta/commands/apply-command.js';
import type { CommandOf, MetaCommand } from '../../meta/commands/schema.js';
import { Placement, type SpaceFigures } from '../../meta/topology/placement.js';
import { emptyTopology, type Topology } from '../../meta/topology/topology.js';
import { listShardSpans } from '../../slots/slot-map.js';
import { divideSlots, type SlotWeights } from '../../slots/slot-weights.js';

/** Spreads the first shards over the zones, and turns the autopilot on unless the command says otherwise. */
export function completeInit(command: CommandOf<'init'>): CommandOf<'init'> {
  const { topology, result } = applyCommand(emptyTopology, { command });
  if (result.kind === 'refused') return command;
  const { shards, replication } = command;
  const defaults = {
    autopilot: autopilotModes.indexOf('on'),
    replicas: replication,
    shardsMin: shards,
  };
  return {
    placement: Placement.fromTopology({ ...topology, shards: [] }).placeShards(shards, replication),
    ...command,
    settings: { ...defaults, ...command.settings },
  };
}

/**
 * Chooses the nodes of new shards. If too few disks have room, the operator's command still stands,
 * and a node that really is full refuses the data.
 */
export function placeNewShards<C extends CommandOf<'createShard' | 'splitShard'>>(
  topology: Topology,
  command: C,
  figures: SpaceFigures | undefined,
): C {
  const created = applyCommand(topology, { command }).topology.shards.slice(topology.shards.length);
  if (created.length === 0 || command.placement !== undefined) return command;
  const bytes =
    command.kind === 'splitShard'
      ? (figures?.shards.get(command.shard)?.bytes ?? 0) / command.into
      : 0;
  const placer = Placement.fromTopology(topology, figures);
  const placement = created.map(({ replication }) => placer.placeShard(replication, bytes));
  const hasRoom = placement.every(({ length }, at) => length === created[at]?.replication);
  return hasRoom || figures === undefined
    ? { ...command, placement }
    : placeNewShards(topology, command, undefined);
}

/** Returns true for a valid split that names no slots, at a cluster level at which it can. */
export function needsShares(
  topology: Topology,
  command: MetaCommand,
): command is CommandOf<'splitShard'> {
  return (
    command.kind === 'splitShard' &&
    command.shares === undefined &&
    hasFeature(topology.level, 'autopilot') &&
    applyCommand(topology, { command }).result.kind === 'done'
  );
}

/** Gives a split the slots that divide the shard's bytes equally. Other commands stay as they are. */
export function withShares(
  topology: Topology,
  command: MetaCommand,
  sizes: SlotWeights,
): MetaCommand {
  if (!needsShares(topology, command)) return command;
  const shares = divideSlots(listShardSpans(topology.slots, command.shard), sizes, command.into);
  return { ...command, shares };
}
