/**
 * Defines a nemesis, Jepsen's term for a source of faults. Each nemesis reports whether this
 * machine supports it, and whether each of its faults had an effect.
 */
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { KvError } from '../../src/client/index.js';
import type { Network } from '../../src/testing/network/network.js';
import type { NodeNames } from '../node-names.js';
import type { Random } from '../random.js';
import type { Volumes } from '../volumes.js';

/** The cluster and the shared state that a nemesis works with. */
export interface NemesisContext {
  readonly cluster: LocalCluster;
  readonly network: Network;
  readonly nodes: readonly number[];
  /**
   * The nodes with an active process or disk fault. A node has at most one such fault, but network
   * faults may overlap with it.
   */
  readonly taken: Set<number>;
  /** Returns the keys that the clients are currently using. */
  readonly keys: () => readonly string[];
  /** The run's working directory, which holds compiled helpers and control files. */
  readonly folder: string;
  /** Volumes that can simulate a power cut, or the reason why there are none. */
  readonly volumes: Volumes | string;
  /** The DNS names of the nodes, or the reason why the nodes use IP addresses. */
  readonly names: NodeNames | string;
  /** Describes each incorrect behaviour of a node that a nemesis has observed. */
  readonly violations: string[];
}

export interface Fault {
  /** Describes the fault for the report, without its target. */
  readonly what: string;
  /** Names the affected nodes, links or groups for the report. */
  readonly target: string;
  heal(): Promise<void>;
  /** Returns whether the fault had an effect. Called after `heal`. */
  verifyEffect(): Promise<boolean>;
}

export interface Nemesis {
  readonly name: string;
  /** The minimum and maximum duration of one fault. */
  readonly holdMs: readonly [number, number];
  /** The minimum and maximum pause between two faults. */
  readonly gapMs: readonly [number, number];
  /** If true, no other fault may be active at the same time. */
  readonly isAlone?: boolean;
  /** If true, the nodes and clients of a run with this nemesis know each other only by name. */
  readonly needsNames?: boolean;
  /**
   * Returns the reason why this machine cannot inject the fault, or undefined if it can. Called
   * once, before the nodes start.
   */
  probe(context: Pick<NemesisContext, 'folder'> & NemesisSetupContext): Promise<string | undefined>;
  /**
   * Returns the environment variables that each node needs for this nemesis. The LD_PRELOAD values
   * of all nemeses are joined.
   */
  environmentOf?(folder: string, node: number, data: string): Readonly<Record<string, string>>;
  /** Injects one fault. Resolves with undefined if no suitable node is available now. */
  inject(context: NemesisContext, random: Random): Promise<Fault | undefined>;
}

/** The resources that exist before the nodes start. */
export interface NemesisSetupContext {
  readonly network: Network;
  readonly volumes: Volumes | string;
  readonly names: NodeNames | string;
}

export function listVotingNodes({ cluster, nodes }: NemesisContext): readonly number[] {
  return nodes.filter((node) => cluster.node(node).role !== 'reader');
}

/** Reserves up to `count` of the candidates that have no active fault, in the given order. */
export function reserveNodes(
  context: NemesisContext,
  candidates: readonly number[],
  count: number,
): number[] {
  const free = candidates.filter((node) => !context.taken.has(node)).slice(0, count);
  for (const node of free) context.taken.add(node);
  return free;
}

export function releaseNodes(context: NemesisContext, nodes: readonly number[]): void {
  for (const node of nodes) context.taken.delete(node);
}

/** Picks the leader of a random Raft group, or returns undefined if no group has one. */
export async function pickRandomLeader(
  context: NemesisContext,
  random: Random,
): Promise<number | undefined> {
  const leaders = [...(await context.cluster.leaders()).values()];
  return leaders.length === 0 ? undefined : random.pick(leaders);
}

/**
 * Sends a request that the cluster may reject or be unable to answer, and returns undefined in that
 * case. Such a failure is not an anomaly, but the fault then has no effect.
 */
export async function tryRequest<T>(sendRequest: () => Promise<T>): Promise<T | undefined> {
  try {
    return await sendRequest();
  } catch (error) {
    if (error instanceof KvError) return undefined;
    throw error;
  }
}

/** Requests the hash of each of the node's replicas, which makes the node read all its data. */
export async function readAllReplicas({ cluster }: NemesisContext, node: number): Promise<void> {
  const { clientAddress } = cluster.node(node);
  for (const { groupId } of (await cluster.status(node))?.groups ?? [])
    await tryRequest(() =>
      cluster.admin.replicaHash(clientAddress, { groupId }, { timeoutMs: 10_000 }),
    );
}

export const formatNodeNames = (nodes: readonly number[]): string =>
  nodes.map((node) => `node ${node}`).join(', ');
