/** Scripts that make the scheduled verification run all the time during the faults of a run. */
import type { MetadataService } from '../../../src/cluster/metadata-service.js';
import { KvError } from '../../../src/runtime/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { SimRandom } from '../random.js';
import { ClientCalls } from './clients/client-calls.js';
import type { NodeOperator } from './node-operator.js';
import type { Companion } from './node-sim.js';
import { falsifyValues, listGroups } from './repairs.js';
import type { NodeWorld } from './sim-node.js';

const clientPlace = 990;
const lookEveryMs = 50;

function setCheckInterval(operator: NodeOperator, value: number): Promise<void> {
  return operator.insist({ kind: 'setSetting', name: 'checkEveryMs', value });
}

/** Lists the results of verification, as each running node's metadata replica has stored them. */
function listResults({ nodes }: NodeWorld): readonly MetadataService['checks'][] {
  return nodes.flatMap(({ port }) => port?.components.metadata.checks ?? []);
}

/** Fails the run if a check reports anything. `counts.checks` grows by those that ended during the faults. */
export function checkIntactReplicas(
  world: NodeWorld,
  operator: NodeOperator,
  counts: { checks: number },
): Companion {
  const play = async (): Promise<void> => {
    await setCheckInterval(operator, 100);
    let checks = 0;
    while (world.isStormy) {
      await operator.pause(lookEveryMs);
      for (const { checks: count, records } of listResults(world)) {
        checks = Math.max(checks, count);
        const finding = [...records].find(([, each]) => each.difference ?? each.collections);
        if (finding) throw new Error(`a false finding: ${JSON.stringify(finding)}`);
      }
      const marker = world.nodes
        .flatMap(listGroups)
        .find((group) => group.isQuarantined)?.quarantineMarker;
      if (marker) throw new Error(`a false quarantine: ${marker.reason}`);
    }
    counts.checks += checks;
    // Stop verification: it appends entries, and the run's final assertions wait for idle logs.
    await setCheckInterval(operator, 0);
  };
  return { damagesReplicas: false, play };
}

/** Falsifies a key on one replica, and waits until the cluster has named the key and repaired the replica. */
export function damageOneReplica(world: NodeWorld, operator: NodeOperator): Companion {
  const random = new SimRandom(world.plan.seed ^ 0xd631);
  const calls = new ClientCalls(world, clientPlace, random.split());
  const key = Buffer.from('canary');
  const tryPut = (): Promise<unknown> =>
    calls
      .call(rpc.put, { key, value: key, ifAbsent: true }, { key, isRead: false, withinMs: 2000 })
      .catch((error: unknown) => {
        if (!(error instanceof KvError)) throw error;
      });
  const isRepaired = (): boolean =>
    listResults(world)
      .flatMap(({ records }) => [...records.values()])
      .some(
        ({ difference }) =>
          difference?.state === 'resolved' && difference.keys.includes(key.toString('base64')),
      );
  const play = async (): Promise<void> => {
    await setCheckInterval(operator, 100);
    for (let falsified = 0; falsified === 0; await operator.pause(lookEveryMs)) {
      await tryPut();
      const node = random.pick(world.nodes);
      if (node === undefined) throw new Error('there is no node');
      for (const group of listGroups(node)) falsified += await falsifyValues(node, group, 'canary');
    }
    while (!isRepaired()) await operator.pause(lookEveryMs);
    await setCheckInterval(operator, 0);
  };
  return { damagesReplicas: true, play };
}
