/**
 * A script that quarantines and rebuilds random replicas during the faults of a run. It can also falsify
 * the values of a replica once that is quarantined, so that the checks of the clients notice any read
 * that the replica still serves.
 */
import { RepairAction } from '../../../proto/messages.js';
import type { HostedGroup } from '../../../src/group/host.js';
import { metadataGroup } from '../../../src/meta/topology/topology.js';
import { KvError } from '../../../src/runtime/errors.js';
import { decodeValue, encodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { pinSlotMax } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { decodeSlotKey, KeyKind, replicaPrefix, slotRange } from '../../../storage/index.js';
import { readAllPairs } from '../../support/engine-pairs.js';
import { SimRandom } from '../random.js';
import type { NodeOperator } from './node-operator.js';
import type { Companion } from './node-sim.js';
import type { NodeWorld, SimNode } from './sim-node.js';

type ReplicaName = Pick<HostedGroup, 'id' | 'replica'>;

export interface RepairCounts {
  rebuilds: number;
  falsifiedValues: number;
}

export class Repairs implements Companion {
  readonly damagesReplicas: boolean;
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly counts: RepairCounts;
  private readonly random: SimRandom;

  constructor(
    world: NodeWorld,
    operator: NodeOperator,
    counts: RepairCounts,
    damagesReplicas: boolean,
  ) {
    this.world = world;
    this.operator = operator;
    this.counts = counts;
    this.damagesReplicas = damagesReplicas;
    this.random = new SimRandom(world.plan.seed ^ 0xd640);
  }

  async play(): Promise<void> {
    const { world, random, operator } = this;
    // All damage is on one node, so that the others keep the events that watchers are promised.
    const node = random.pick(world.nodes);
    while (node !== undefined && world.isStormy) {
      await operator.pause(random.between(50, 500));
      const group = random.pick(listGroups(node));
      if (group !== undefined && group.status().membership.membership.incoming.length >= 3)
        await this.repair(node, group);
    }
  }

  private async repair(node: SimNode, name: ReplicaName): Promise<void> {
    const { operator, counts } = this;
    await this.request(node, name, RepairAction.REPAIR_QUARANTINE);
    if (this.damagesReplicas && findGroup(node, name)?.isQuarantined === true)
      counts.falsifiedValues += await falsifyValues(node, name, 'reg');
    await operator.pause(this.random.between(0, 1000));
    await this.request(node, name, RepairAction.REPAIR_REBUILD);
    while (
      !node.isDestroyed &&
      (node.port === undefined || findGroup(node, name)?.isQuarantined === true)
    )
      await operator.pause(50);
    if (findGroup(node, name) !== undefined) counts.rebuilds++;
  }

  /** Repeats a request until the node has stored it, or no longer has the replica. */
  private async request(
    node: SimNode,
    { id, replica }: ReplicaName,
    action: number,
  ): Promise<void> {
    const recordKeys = [Buffer.from('absent')];
    const request = rpc.repairReplica.request.encode({
      groupId: id,
      replicaId: replica,
      action,
      reason: 'a test',
      recordKeys,
    });
    try {
      while (!node.isDestroyed && !(await this.operator.ask('RepairReplica', request, node.host)))
        await this.operator.pause(100);
    } catch (error) {
      if (!(error instanceof KvError) || findGroup(node, { id, replica })) throw error;
    }
  }
}

export function listGroups({ port }: SimNode): readonly HostedGroup[] {
  return port?.components.infrastructure.host.allGroups() ?? [];
}

function findGroup(node: SimNode, { id, replica }: ReplicaName): HostedGroup | undefined {
  return listGroups(node).find((group) => group.id === id && group.replica === replica);
}

/** Overwrites a replica's values of the keys that end in `suffix`, and returns their number. */
export async function falsifyValues(
  node: SimNode,
  name: ReplicaName,
  suffix: string,
): Promise<number> {
  if (name.id === metadataGroup || findGroup(node, name)?.status().restoring !== false) return 0;
  const prefix = replicaPrefix(name.id, name.replica);
  const range = { start: slotRange(prefix, 0).start, end: slotRange(prefix, pinSlotMax).end };
  const pairs = (await readAllPairs(node.engine, range)).filter(({ key }) => {
    const { kind, userKey } = decodeSlotKey(key);
    return kind === KeyKind.value && Buffer.from(userKey).toString().endsWith(suffix);
  });
  const batch = node.engine.batch();
  for (const { key, value } of pairs) {
    const stored = decodeValue(value);
    batch.put(key, encodeValue({ ...stored, bytes: Buffer.alloc(stored.bytes.length, '?') }));
  }
  await node.engine.write(batch, { sync: true });
  return pairs.length;
}
