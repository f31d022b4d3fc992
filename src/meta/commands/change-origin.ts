/**
 * Records who changed the layout. `manualChange` marks the shards that an operator has touched, so
 * that the autopilot leaves them alone for a while. `automaticChange` lists an action of the
 * autopilot among the operations, with its reason. Each wraps an ordinary command, whose effect the
 * functions here receive.
 */
import { getSetting } from '../topology/settings.js';
import type { ManualChanges, Topology } from '../topology/topology.js';
import type { CommandEffect } from './effect.js';
import { startOperation } from './operations.js';
import type { CommandOf } from './schema.js';

export function recordManualChange(
  before: Topology,
  effect: CommandEffect,
  { change, nowMs }: CommandOf<'manualChange'>,
): CommandEffect {
  if (effect.kind !== 'changed') return effect;
  const after = effect.topology;
  const started = after.migrations.filter(({ id }) => id >= before.next.migration);
  const migrating = new Set(started.flatMap(({ source, target }) => [source, target]));
  const untouched = new Set(before.shards);
  const choosesLeaders = change.kind === 'setLeader' || change.kind === 'setLeaders';
  const choosesReplication =
    (change.kind === 'createShard' || change.kind === 'splitShard') &&
    change.replication !== undefined;
  const shards = after.shards.map((shard) => {
    const isNew = shard.id >= before.next.shard;
    const isChanged = !isNew && !untouched.has(shard);
    // A new shard's replicas count as a manual change only if the operator asked for fewer than the
    // setting `replicas`. Their nodes are never the operator's choice.
    const hasFewReplicas =
      isNew && choosesReplication && shard.replication < getSetting(after.settings, 'replicas');
    const times: Partial<ManualChanges> = {
      ...(isChanged && (choosesLeaders ? { leaderMs: nowMs } : { replicasMs: nowMs })),
      ...(hasFewReplicas && { replicasMs: nowMs }),
      ...((isNew || migrating.has(shard.id)) && { slotsMs: nowMs }),
    };
    if (Object.keys(times).length === 0) return shard;
    return {
      ...shard,
      manual: { replicasMs: 0, leaderMs: 0, slotsMs: 0, ...shard.manual, ...times },
    };
  });
  return { ...effect, topology: { ...after, shards } };
}

export function recordAutomaticChange(
  effect: CommandEffect,
  { change, what, reason, nowMs }: CommandOf<'automaticChange'>,
): CommandEffect {
  if (effect.kind !== 'changed') return effect;
  const { topology, issued } = effect;
  const { operation, migrations } = issued;
  if (operation !== undefined) {
    const operations = topology.operations.map((each) =>
      each.id === operation ? { ...each, what, reason } : each,
    );
    return { ...effect, topology: { ...topology, operations } };
  }
  const fields = { kind: change.kind, what, reason };
  const started =
    migrations === undefined
      ? startOperation(topology, fields, nowMs, 'the topology has changed')
      : startOperation(topology, { ...fields, migrations }, nowMs);
  return { ...effect, topology: started.topology };
}
