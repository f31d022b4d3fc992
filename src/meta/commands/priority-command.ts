/** Applies the metadata command that sets a node's leader priority. */
import { defaultPriority, priorityMax } from '../../config/labels.js';
import { listNodesSharingPriority } from '../topology/priorities.js';
import type { Topology } from '../topology/topology.js';
import {
  changed,
  isRejection,
  rejected,
  requireNode,
  unchanged,
  type CommandEffect,
} from './effect.js';
import type { CommandOf } from './schema.js';

export function applySetPriority(
  topology: Topology,
  { node: id, priority }: CommandOf<'setPriority'>,
): CommandEffect {
  const node = requireNode(topology, id);
  if (isRejection(node)) return node;
  if (!Number.isInteger(priority) || priority < 0 || priority > priorityMax)
    return rejected(
      'badPriority',
      `priority must be an integer from 0 to ${priorityMax}, got ${priority}: ` +
        `choose one above the default of ${defaultPriority} for a node that should lead`,
    );
  if (node.role === 'reader')
    return rejected(
      'badPriority',
      `node ${id} is a read replica, which never leads: give priorities only to the other nodes`,
    );
  const affected = listNodesSharingPriority(topology, node);
  if (affected.every((each) => each.priority === priority)) return unchanged();
  const nodes = topology.nodes.map((each) =>
    affected.includes(each) ? { ...each, priority } : each,
  );
  const voting = nodes.filter(({ state, role }) => state !== 'removed' && role !== 'reader');
  if (voting.every((each) => each.priority === 0))
    return rejected(
      'badPriority',
      'all nodes would have priority 0, but some node must lead: first raise the priority of ' +
        'another node with `quorate node priority ID N`',
    );
  return changed({ ...topology, nodes });
}
