/** The members with which a simulated group begins. */
import { createMembership, nodeId, replicaId } from '../../../raft/index.js';
import type { Member, Membership } from '../../../raft/index.js';
import type { SwarmPlan } from './swarm.js';

export function memberOf(id: number): Member {
  return { id: replicaId(id), node: nodeId(id) };
}

export function createFirstMembership({ voters, learners }: SwarmPlan): Membership {
  const listMembers = (count: number, from: number): Member[] =>
    Array.from({ length: count }, (_, at) => memberOf(from + at));
  return createMembership(listMembers(voters, 1), listMembers(learners, 1 + voters));
}
