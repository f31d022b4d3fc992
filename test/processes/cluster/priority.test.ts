import { expect } from 'chai';
import { checkLinearizable, HistoryRecorder, registerModel } from '../../../src/testing/index.js';
import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, shareCluster, text, type Fixture } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const priorities = [100, 50, 0];
const shards = 2;

/** The deadline covers the longer waits that follow if a busy machine causes further elections. */
function waitForLeader({ cluster }: Fixture, node: number): Promise<void> {
  return cluster.waitFor(`node ${node} leads all groups`, 150_000, async () => {
    const leaders = [...(await cluster.leaders()).values()];
    return leaders.length === shards + 1 && leaders.every((leader) => leader === node);
  });
}

/** Runs `injectFaults` while three clients use registers, and then checks their history. */
async function runUnderLoad({ client }: Fixture, injectFaults: () => Promise<void>): Promise<void> {
  const recorder = new HistoryRecorder();
  const useRegisters = async ({ worker, turn }: StepPosition): Promise<void> => {
    const id = worker + 1;
    const key = `register-${turn % 8}`;
    const value = `${id}-${turn}`;
    await recorder.record(
      { client: id, op: 'read', key },
      async () => text((await client.get({ key: bytes(key) })).kv?.value) ?? null,
    );
    await recorder.record({ client: id, op: 'write', key, value }, () =>
      client.put({ key: bytes(key), value: bytes(value) }),
    );
  };
  await withLoad({ perSecond: 30, workers: 3 }, useRegisters, async (load) => {
    await load.waitForSteps();
    await injectFaults();
    await load.waitForSteps();
  });
  expect(recorder.history.filter(({ status }) => status !== 'ok')).to.eql([]);
  checkLinearizable(recorder.history, registerModel);
}

describe('a cluster whose nodes have the priorities 100, 50 and 0', function () {
  this.timeout(400_000);
  const withCluster = shareCluster({
    shards,
    nodeEnvironment: (node) => ({ QUORATE_PRIORITY: String(priorities[node - 1]) }),
  });

  it('keeps its leaders on the best running node while each node is killed, and stays linearizable', () =>
    withCluster((fixture) =>
      runUnderLoad(fixture, async () => {
        const { cluster, client } = fixture;
        await cluster.waitFor('all priorities are announced', 60_000, async () =>
          (await client.topology()).nodes.every(({ priority }, at) => priority === priorities[at]),
        );
        await waitForLeader(fixture, 1);
        for (const node of cluster.ids) {
          await cluster.kill(node);
          await waitForLeader(fixture, node === 1 ? 2 : 1);
          cluster.startNode(node);
          await cluster.waitUntilReady(60_000);
          await waitForLeader(fixture, 1);
        }
      }),
    ));

  it('follows `quorate node priority`, also after a restart with the old option', () =>
    withCluster(async (fixture) => {
      const { cluster } = fixture;
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.expect('node priority 1 101', 2, /priority must be .*0 to 100/);
      await quorate.expect('shard transfer-leader 1 --to 3', 1, /quorate node priority 3 100/);
      await quorate.expect('node priority 1 0', 0, /./);
      await quorate.expect('node priority 2 0', 1, /all nodes would have priority 0/);
      await waitForLeader(fixture, 2);
      await cluster.terminate(1);
      cluster.startNode(1);
      await cluster.waitFor('node 1 warns about its option', 60_000, async () =>
        String((await cluster.status(1))?.warnings).includes('--priority 100 has no effect'),
      );
      await quorate.expect('node list', 0, /weight +priority.*\n +1 .* 100 +0 /);
      const metrics = await fetch(`http://${cluster.node(1).httpAddress}/metrics`);
      expect(await metrics.text()).to.match(/^quorate_leader_priority 0$/m);
    }));
});
