/** What the rules of the autopilot receive and return. */
import type { GroupId } from '../../../raft/index.js';
import type { CommandOf } from '../../meta/commands/schema.js';
import type { Placement, Refusal } from '../../meta/topology/placement.js';
import { getAutopilotMode, getSetting } from '../../meta/topology/settings.js';
import type { ShardRecord, Topology } from '../../meta/topology/topology.js';
import { describeRefusal, type Wait } from '../waits.js';
import type { ClusterFigures } from './figures.js';

export interface MeasuredCluster {
  readonly topology: Topology;
  readonly figures: ClusterFigures;
}

export interface RuleInput extends MeasuredCluster {
  /** All rules share this placement, so they must not call the methods that change it, such as `placeShard`. */
  readonly placement: Placement;
  /** Returns true if the rule must leave a shard alone, because an operator has changed it recently. */
  readonly isHeld: (shard: ShardRecord) => boolean;
}

interface ActionDescription {
  /** The description of the action for operators, such as 'split shard 3'. */
  readonly what: string;
  /** The reason for the action, including the measurements that led to it. */
  readonly reason: string;
  /** The shards that are checked for manual changes, which the action could revert. */
  readonly shards: readonly ShardRecord[];
}

export interface ReadyAction extends ActionDescription {
  readonly kind: 'ready';
  /**
   * The Raft group whose membership the action changes. The action starts only after the group's
   * previous membership change has finished.
   */
  readonly group?: GroupId;
  readonly createChange: (nowMs: number) => CommandOf<'automaticChange'>['change'];
}

export interface WaitingAction extends ActionDescription, Wait {
  readonly kind: 'waiting';
}

export type Action = ReadyAction | WaitingAction;

export const formatPercent = (share: number): string => `${Math.round(100 * share)} %`;

/** Returns the first action that is ready, or else the first that waits. Later ones are not computed. */
export function preferReady(actions: Iterable<Action>): Action | undefined {
  let waiting: Action | undefined;
  for (const action of actions) {
    if (action.kind === 'ready') return action;
    waiting ??= action;
  }
  return waiting;
}

/**
 * Describes the wait of an optional action that has found no node. A lack of hosts needs no warning
 * here, because the problem `node_unreachable` or `disk_filling` reports it.
 */
export function describeMissingRoom({ watermarks }: Placement, refusal: Refusal | undefined): Wait {
  if (refusal?.kind !== 'space')
    return {
      waitingFor: 'another host that keeps the spread over the zones: add nodes',
      remedy: undefined,
    };
  const { waitingFor, remedy } = describeRefusal(refusal);
  return {
    waitingFor: `${waitingFor}, which must stay below ${formatPercent(watermarks.low)} and keep twice its reserve free`,
    remedy: `${remedy} The setting \`diskPercentMax\` moves the limit.`,
  };
}

/**
 * Returns true if a shard has a single replica, and the autopilot is going to add more. Until then
 * the data stays on its host, because spreading unreplicated data only adds disks whose loss
 * destroys some of it.
 */
export function awaitsCopies({ settings }: Topology, { replication }: ShardRecord): boolean {
  return (
    replication === 1 && getSetting(settings, 'replicas') > 1 && getAutopilotMode(settings) === 'on'
  );
}
