/** The view of a simulation run that faults, operators and clients use. */
import type { Generation, Member, ReplicaId } from '../../../raft/index.js';
import type { Coverage } from '../coverage.js';
import type { History } from './history.js';
import type { SimMember } from './sim-member.js';
import type { SimNetwork } from './sim-network.js';
import type { SwarmPlan } from './swarm.js';
import type { Timeline } from '../timeline.js';
import type { Trace } from '../trace.js';

export interface World {
  readonly plan: SwarmPlan;
  readonly timeline: Timeline;
  readonly network: SimNetwork;
  readonly coverage: Coverage;
  readonly trace: Trace;
  /** All replicas that ever existed, including destroyed ones, by id. */
  readonly members: ReadonlyMap<ReplicaId, SimMember>;
  /** True during the fault phase, and false once the run heals. */
  readonly isStormy: boolean;
  /** The generation of the latest forced recovery, or 0 if there was none. */
  readonly generation: Generation;
  /** Returns the history of client operations in this generation. */
  historyOf(generation: Generation): History;
  /** Force-recovers the group from a stopped member (see `SimMember.recover`). */
  recover(survivor: SimMember, generation: Generation): boolean;
  /** Returns the running leader with the highest generation and term. */
  leader(): SimMember | undefined;
  /** Creates and starts an empty replica with an unused id. */
  createReplica(): Member;
  /** Tells whether every configuration in use has a majority without `gone`. */
  isExpendable(gone: ReplicaId): boolean;
}
