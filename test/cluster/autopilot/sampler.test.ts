import { expect } from 'chai';
import type { StatusReply } from '../../../proto/messages.js';
import { Sampler } from '../../../src/cluster/autopilot/sampler.js';
import { KvError } from '../../../src/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { after, clusterOf } from '../../meta/clusters.js';
import { ManualClock } from '../../support/manual-clock.js';
import { minuteMs } from './models.js';

/** Three nodes, of which node 1 leads the only shard. */
class Stage {
  readonly clock = new ManualClock();
  topology = clusterOf(3, { shards: 1, level: 6 });
  counters = { uptimeMs: 0, eventLoopBusyMs: 0, operations: 0 };
  silentNode = 0;
  readonly sampler = new Sampler(
    {
      fetchStatus: async (nodeId) => {
        if (nodeId === this.silentNode)
          throw new KvError('no answer', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
        const { operations, ...times } = this.counters;
        const group = {
          groupId: 1,
          slots: 16_384,
          ...(nodeId === 1 && { role: 'leader', operations }),
        };
        const reply = {
          nodeId,
          diskFreeBytes: 1e9,
          groups: [group],
          ...times,
        } as unknown as StatusReply;
        return rpc.status.reply.decode(rpc.status.reply.encode(reply));
      },
      fetchSlots: async () => ({
        keys: 0,
        bytes: 0,
        operationsPerSecond: 0,
        slots: [],
        exports: [],
      }),
    },
    this.clock,
  );

  async pass(minutes: number, utilization = 0): Promise<void> {
    for (let minute = 0; minute < minutes; minute++) {
      this.clock.jump(minuteMs);
      this.counters.uptimeMs += minuteMs;
      this.counters.eventLoopBusyMs += utilization * minuteMs;
      this.counters.operations += utilization * minuteMs;
      await this.sampler.tick(this.topology, () => true);
    }
  }

  get utilization(): number | undefined {
    return this.sampler.figures?.nodes.get(1)?.utilization;
  }
}

describe("the sampler of the autopilot's figures", () => {
  it("averages the leader's load, so that only a lasting one counts as busy", async () => {
    const stage = new Stage();
    await stage.pass(40, 0.25);
    expect(stage.sampler.figures?.shards.get(1)?.operationsPerSecond).to.be.closeTo(250, 1);
    await stage.pass(5, 1);
    expect(stage.utilization).to.be.within(0.3, 0.4);
    expect(stage.sampler.figures?.calmMs).to.equal(45 * minuteMs);
    await stage.pass(30, 1);
    expect(stage.sampler.figures?.calmMs).to.equal(0);
  });

  it('keeps its average when the counters of a restarted node begin again', async () => {
    const stage = new Stage();
    await stage.pass(10, 0.5);
    stage.counters = { uptimeMs: 0, eventLoopBusyMs: 0, operations: 0 };
    await stage.pass(2, 0.5);
    expect(stage.utilization).to.be.closeTo(0.5, 0.01);
  });

  it('starts the averages again when the layout changes', async () => {
    const stage = new Stage();
    await stage.pass(40, 1);
    stage.topology = after(stage.topology, { kind: 'setLeader', shard: 1, node: 2 });
    await stage.pass(2, 0.25);
    expect(stage.sampler.figures?.averagedMs).to.equal(minuteMs);
    expect(stage.utilization).to.be.closeTo(0.25, 0.01);
  });

  it('names a node that does not answer', async () => {
    const stage = new Stage();
    stage.silentNode = 2;
    await stage.pass(1);
    expect(stage.sampler.describe(stage.topology).waitingFor).to.equal('current figures of node 2');
  });

  it('reports a node from its third return until it is stable again', async () => {
    const stage = new Stage();
    const listKinds = (): string[] =>
      stage.sampler.describe(stage.topology).problems.map(({ kind }) => kind);
    for (const state of ['down', 'up', 'suspect', 'up', 'down', 'up'] as const) {
      await stage.pass(1);
      expect(listKinds()).to.deep.equal([]);
      stage.topology = after(stage.topology, {
        kind: 'setNodeState',
        node: 3,
        state,
        nowMs: stage.clock.wallMs(),
      });
    }
    await stage.pass(1);
    expect(listKinds()).to.deep.equal(['node_flapping']);
    await stage.pass(10);
    expect(listKinds()).to.deep.equal([]);
  });
});
