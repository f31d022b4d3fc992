import { expect } from 'chai';
import { nodeId, replicaId, type GroupId } from '../../../raft/index.js';
import { Controller } from '../../../src/cluster/controller.js';
import type { MembershipReport } from '../../../src/cluster/decisions.js';
import { KvError } from '../../../src/runtime/errors.js';
import { sleep } from '../../../src/runtime/waits.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import { findNode, findShard, type Topology } from '../../../src/meta/topology/topology.js';
import { ManualClock } from '../../support/manual-clock.js';
import { after, apply, clusterOf, joinOf } from '../../meta/clusters.js';

interface LogLine {
  readonly level: string;
  readonly message: string;
}

/** No node reports figures, which must not prevent a repair. */
const refuse = (): Promise<never> =>
  Promise.reject(new KvError('no answer', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' }));

/** A controller on node 1, with a fake metadata group that applies commands immediately. */
class Stage {
  readonly clock = new ManualClock();
  readonly away = new Set<number>();
  readonly ran: MetaCommand[] = [];
  readonly lines: LogLine[] = [];
  readonly asked: number[] = [];
  topology: Topology = after(clusterOf(3, { shards: 1 }), joinOf(4));
  isLeader = true;
  disputedShards: ReadonlyMap<number, readonly number[]> = new Map();
  /** If set, this hook runs in place of the next commands. */
  obstacle: (() => Promise<void>) | undefined;
  report = (shard: GroupId): Promise<MembershipReport | undefined> =>
    Promise.resolve(this.said(shard));
  fetchStatus = refuse;
  readonly controller: Controller;

  constructor() {
    const stage = this;
    this.controller = new Controller({
      node: nodeId(1),
      metadata: {
        get isLeader() {
          return stage.isLeader;
        },
        get memberNodes() {
          return stage.topology.metadata.map(({ node }) => node);
        },
        run: (command) => this.run(command),
      },
      view: {
        get topology() {
          return stage.topology;
        },
      },
      clock: this.clock,
      log: (level, _, message) => this.lines.push({ level, message }),
      // A node has no connection to itself.
      isConnected: (node) => node !== 1 && !this.away.has(node),
      verifier: {
        tick: () => undefined,
        stop: () => undefined,
        get disputedShards() {
          return stage.disputedShards;
        },
      },
      figureSource: { fetchStatus: () => this.fetchStatus(), fetchSlots: refuse },
      requestReport: (shard) => {
        this.asked.push(shard);
        return this.report(shard);
      },
    });
    this.controller.start();
  }

  close(): void {
    this.controller.close();
  }

  async pass(seconds: number): Promise<void> {
    for (let second = 0; second < seconds; second++) {
      this.clock.jump(1_000);
      await this.clock.settle();
    }
  }

  stateOf(node: number): string | undefined {
    return findNode(this.topology, node)?.state;
  }

  countRepairs(): number {
    return this.ran.filter(({ kind }) => kind === 'replaceReplica').length;
  }

  get warnings(): readonly string[] {
    return this.lines.filter(({ level }) => level === 'warn').map(({ message }) => message);
  }

  private said(shard: number): MembershipReport {
    const { metadata } = this.topology;
    const replicas = shard === 0 ? metadata : (findShard(this.topology, shard)?.replicas ?? []);
    return { voters: replicas.map(({ replica }) => replica), learners: [] };
  }

  private async run(command: MetaCommand): Promise<Awaited<ReturnType<Done>>> {
    this.ran.push(command);
    await this.obstacle?.();
    const { topology, result } = apply(this.topology, command);
    this.topology = topology;
    if (result.kind === 'done') return result;
    throw new KvError(result.message, { code: 'KV_INVALID', outcome: 'notApplied' });
  }
}

type Done = ConstructorParameters<typeof Controller>[0]['metadata']['run'];

async function onStage(play: (stage: Stage) => Promise<void>): Promise<void> {
  const stage = new Stage();
  try {
    await play(stage);
  } finally {
    stage.close();
  }
}

/** Disconnects node 2, which has a replica of every shard, until one second before its repair. */
async function approachRepairs(stage: Stage, shards: number, repairsMax: number): Promise<void> {
  const setting = { kind: 'setSetting', name: 'repairsMax', value: repairsMax } as const;
  stage.topology = apply(after(clusterOf(3, { shards }), joinOf(4)), setting).topology;
  stage.away.add(2);
  await stage.pass(300);
  expect(stage.countRepairs()).to.equal(0);
}

describe('the cluster controller (the repair loop on the metadata leader)', () => {
  it('issues no commands and queries no shard while all nodes are up', () =>
    onStage(async (stage) => {
      await stage.pass(20);
      expect(stage.ran).to.deep.equal([]);
      expect(stage.asked).to.deep.equal([]);
      expect(stage.lines).to.deep.equal([]);
    }));

  it('T6: ends a merge only once its shard is removed, and detects failures meanwhile', () =>
    onStage(async (stage) => {
      stage.topology = after(
        stage.topology,
        { kind: 'createShard', replication: 1 },
        { kind: 'mergeShard', shard: 2, into: [1], nowMs: 1 },
      );
      stage.obstacle = async () => {
        if (stage.ran.at(-1)?.kind !== 'removeShard') return;
        await new Promise<void>((resolve) => stage.clock.after(5000, resolve));
        throw new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
      };
      stage.away.add(2);
      await stage.pass(40);
      expect(stage.stateOf(2)).to.equal('down');
      expect(stage.topology.operations[0]).to.include({ state: 'running', progress: 'no leader' });
      stage.obstacle = undefined;
      await stage.pass(8);
      expect(stage.topology.removedShards).to.deep.equal([2]);
      expect(stage.topology.operations[0]?.state).to.equal('done');
    }));

  it('D830: keeps a drain running with the reason of its wait, and goes on repairing', () =>
    onStage(async (stage) => {
      stage.topology = after(stage.topology, joinOf(5), { kind: 'drain', node: 4, nowMs: 1 });
      stage.obstacle = async () => {
        const command = stage.ran.at(-1);
        if (command?.kind !== 'endOperation' || command.id !== 1 || command.state !== 'done')
          return;
        await new Promise<void>((resolve) => stage.clock.after(5000, resolve));
        throw new KvError('it still votes', { code: 'KV_MOVING', outcome: 'notApplied' });
      };
      stage.away.add(2);
      await stage.pass(305);
      expect(findShard(stage.topology, 1)?.replicas.map(({ node }) => node)).to.have.members([
        1, 3, 5,
      ]);
      const [drain] = stage.topology.operations;
      expect(drain).to.include({ state: 'running', progress: 'it still votes' });
      stage.obstacle = undefined;
      await stage.pass(8);
      expect(stage.topology.operations[0]?.state).to.equal('done');
    }));

  it('replaces the replicas of a lost node, and logs each step once', () =>
    onStage(async (stage) => {
      stage.away.add(2);
      await stage.pass(5);
      expect(stage.stateOf(2)).to.equal('suspect');
      await stage.pass(290);
      expect(stage.stateOf(2)).to.equal('down');
      expect(stage.ran.length).to.equal(2);
      await stage.pass(10);
      expect(stage.ran.map(({ kind }) => kind)).to.deep.equal([
        'setNodeState',
        'setNodeState',
        'replaceReplica',
        'setMetadata',
        'endOperation',
      ]);
      const nodes = findShard(stage.topology, 1)?.replicas.map(({ node }) => node);
      expect(nodes).to.have.members([1, 3, 4]);
      const infos = stage.lines.filter(({ level }) => level === 'info');
      expect(infos.map(({ message }) => message).slice(0, 3)).to.deep.equal([
        'node 2 is suspect',
        'node 2 is down',
        'the replica of shard 1 on node 2 moves to node 4',
      ]);
      expect(infos[3]?.message).to.equal('the metadata group moves to nodes 1, 4, 3');
      expect(infos.length).to.equal(5);
    }));

  it('tries to measure a node that has just connected before it repairs onto it', () =>
    onStage(async (stage) => {
      const hasRepaired = (): boolean => stage.ran.some(({ kind }) => kind === 'replaceReplica');
      stage.away.add(2).add(4);
      await stage.pass(310);
      expect(stage.controller.describeAutopilot()?.problems[0]).to.include({
        kind: 'repair_blocked',
      });
      stage.fetchStatus = () =>
        new Promise<void>((resolve) => stage.clock.after(3000, resolve)).then(refuse);
      stage.away.delete(4);
      await stage.pass(3);
      expect(hasRepaired()).to.equal(false);
      await stage.pass(2);
      expect(hasRepaired()).to.equal(true);
    }));

  it("D06: measures a node's downtime only from when the controller became leader", () =>
    onStage(async (stage) => {
      stage.isLeader = false;
      stage.away.add(2);
      await stage.pass(60);
      expect(stage.ran).to.deep.equal([]);
      stage.isLeader = true;
      await stage.pass(3);
      expect(stage.ran).to.deep.equal([]);
      await stage.pass(1);
      expect(stage.stateOf(2)).to.equal('suspect');
    }));

  it('D06: resets downtime timers after the process was paused', () =>
    onStage(async (stage) => {
      stage.away.add(2);
      await stage.pass(9);
      expect(stage.stateOf(2)).to.equal('suspect');
      stage.clock.stall(600_000);
      await stage.pass(1);
      expect(stage.stateOf(2)).to.equal('suspect');
      expect(stage.warnings).to.deep.equal([
        'the metadata leader stalled: restarting failure detection',
      ]);
      await stage.pass(9);
      expect(stage.stateOf(2)).to.equal('suspect');
      await stage.pass(1);
      expect(stage.stateOf(2)).to.equal('down');
    }));

  it('D06: ignores a pause of the process while it waits for reports', () =>
    onStage(async (stage) => {
      stage.topology = after(stage.topology, { kind: 'drain', node: 3, nowMs: 3_000 });
      stage.away.add(2);
      const { report } = stage;
      stage.report = (shard) => {
        stage.report = report;
        stage.clock.stall(600_000);
        return report(shard);
      };
      await stage.pass(2);
      expect(stage.stateOf(2)).to.equal('up');
    }));

  it('D845: does not take a slow commit for a stall, and runs one round at a time', () =>
    onStage(async (stage) => {
      stage.away.add(2);
      stage.obstacle = () => sleep(stage.clock, 5000);
      await stage.pass(8);
      expect(stage.ran.length).to.equal(1);
      await stage.pass(9);
      expect(stage.stateOf(2)).to.equal('down');
      expect(stage.warnings).to.deep.equal([]);
    }));

  it('D845: repairs faster with a higher repairsMax, although commits take time', async () => {
    const measureSeconds = async (repairsMax: number): Promise<number> => {
      let seconds = 0;
      await onStage(async (stage) => {
        await approachRepairs(stage, 40, repairsMax);
        stage.obstacle = () => sleep(stage.clock, 100);
        for (; stage.countRepairs() < 40 && seconds < 100; seconds += 0.1) {
          stage.clock.jump(100);
          await stage.clock.settle();
        }
        expect(stage.warnings).to.deep.equal([]);
      });
      return seconds;
    };
    expect(await measureSeconds(64)).to.be.lessThan((await measureSeconds(2)) / 1.5);
  });

  it('plans once for all commands of a round', () =>
    onStage(async (stage) => {
      await approachRepairs(stage, 20, 64);
      // Only planning looks into the disputed shards.
      let lookups = 0;
      Object.defineProperty(stage.disputedShards, 'size', { get: () => (lookups++, 0) });
      await stage.pass(1);
      expect(stage.countRepairs()).to.equal(20);
      expect(lookups).to.be.within(20, 100);
    }));

  const interruptions: Record<string, (stage: Stage) => void> = {
    'the lost node returns': (stage) => stage.away.delete(2),
    'the destination disconnects': (stage) => stage.away.add(4),
    'an operator pauses repairs': (stage) => {
      stage.topology = after(stage.topology, { kind: 'setSetting', name: 'repairsMax', value: 0 });
    },
    'a check disputes the shards': (stage) => {
      stage.disputedShards = new Map(stage.topology.shards.map(({ id }) => [id, []]));
    },
  };
  for (const [title, interrupt] of Object.entries(interruptions))
    it(`D846: drops the rest of its plan when ${title}`, () =>
      onStage(async (stage) => {
        await approachRepairs(stage, 5, 64);
        stage.obstacle = async () => {
          stage.obstacle = undefined;
          interrupt(stage);
        };
        await stage.pass(1);
        expect(stage.countRepairs()).to.equal(1);
      }));

  describe('D847: a node that an earlier leader has marked as down', () => {
    const markDown = (stage: Stage, nowMs: number): void => {
      stage.topology = after(
        stage.topology,
        { kind: 'setNodeState', node: 2, state: 'suspect', nowMs },
        { kind: 'setNodeState', node: 2, state: 'down', nowMs },
      );
    };
    const expectRepairAfter = (seconds: number, prelude: (stage: Stage) => Promise<void>) =>
      onStage(async (stage) => {
        stage.isLeader = false;
        stage.away.add(2);
        markDown(stage, 1);
        await prelude(stage);
        stage.isLeader = true;
        await stage.pass(seconds - 2);
        expect(stage.countRepairs()).to.equal(0);
        await stage.pass(4);
        expect(stage.countRepairs()).to.equal(1);
      });

    it('is replaced after downAfterMs if the new leader has seen it down for long enough', () =>
      expectRepairAfter(10, (stage) => stage.pass(400)));

    it('gets the rest of replaceAfterMs', () => expectRepairAfter(100, (stage) => stage.pass(200)));

    it('gets all of replaceAfterMs after the whole cluster was stopped', () =>
      expectRepairAfter(300, () => Promise.resolve()));

    it('is not charged for a pause of the new leader', () =>
      expectRepairAfter(200, async (stage) => {
        await stage.pass(100);
        stage.clock.stall(600_000);
      }));

    it('gets all of replaceAfterMs again if the earlier leader saw it return', () =>
      expectRepairAfter(300, async (stage) => {
        await stage.pass(400);
        markDown(stage, 2);
      }));

    it('gets all of replaceAfterMs again if the new leader saw it return', () =>
      expectRepairAfter(300, async (stage) => {
        await stage.pass(400);
        stage.away.delete(2);
        await stage.pass(1);
        stage.away.add(2);
      }));
  });

  it('D06: resets downtime timers when a command reports that leadership was lost', () =>
    onStage(async (stage) => {
      stage.away.add(2);
      await stage.pass(9);
      stage.obstacle = () =>
        Promise.reject(
          new KvError('lost meanwhile', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' }),
        );
      await stage.pass(4);
      expect(stage.warnings).to.deep.equal(['not done: node 2 is down: lost meanwhile']);
      stage.obstacle = undefined;
      await stage.pass(7);
      expect(stage.stateOf(2)).to.equal('suspect');
      await stage.pass(8);
      expect(stage.stateOf(2)).to.equal('down');
    }));

  it('logs a rejected command once, executes the other commands, and retries', () =>
    onStage(async (stage) => {
      stage.away.add(2).add(3);
      stage.obstacle = () => {
        const last = stage.ran.at(-1);
        return last?.kind === 'setNodeState' && last.node === 2
          ? Promise.reject(new KvError('no', { code: 'KV_INVALID', outcome: 'notApplied' }))
          : Promise.resolve();
      };
      await stage.pass(8);
      expect(stage.stateOf(3)).to.equal('suspect');
      expect(stage.warnings).to.deep.equal(['not done: node 2 is suspect: no']);
      expect(stage.ran.length).to.be.greaterThan(3);
      stage.obstacle = undefined;
      await stage.pass(1);
      expect(stage.stateOf(2)).to.equal('suspect');
    }));

  it('is not delayed by a shard that is unresponsive or returns an error', () =>
    onStage(async (stage) => {
      stage.topology = after(stage.topology, { kind: 'drain', node: 3, nowMs: 3_000 });
      stage.report = () => new Promise(() => undefined);
      stage.clock.jump(1_000);
      await stage.clock.settle();
      expect(stage.asked).to.deep.equal([0, 1]);
      expect(stage.ran).to.deep.equal([]);
      stage.clock.jump(500);
      await stage.clock.settle();
      expect(stage.ran.map(({ kind }) => kind)).to.deep.equal(['endOperation']);
      stage.report = () => Promise.reject(new Error('nobody there'));
      await stage.pass(5);
      expect(stage.warnings).to.deep.equal([
        'group 0 was not asked: nobody there',
        'group 1 was not asked: nobody there',
      ]);
      expect(stage.ran.length).to.equal(1);
    }));

  it('re-evaluates its decision with the latest state before each command', () =>
    onStage(async (stage) => {
      stage.away.add(2);
      await stage.pass(299);
      // The node comes back while the shard is being queried.
      const { report } = stage;
      stage.report = (shard) => {
        stage.away.delete(2);
        return report(shard);
      };
      await stage.pass(5);
      expect(stage.asked).to.deep.equal([0, 1]);
      expect(stage.stateOf(2)).to.equal('up');
      expect(stage.ran.map(({ kind }) => kind)).to.not.include('replaceReplica');
    }));

  it('stops immediately, even mid-round, when it loses leadership or is closed', () =>
    onStage(async (stage) => {
      stage.away.add(2).add(3);
      stage.obstacle = async () => {
        stage.isLeader = false;
      };
      await stage.pass(10);
      expect(stage.ran.length).to.equal(1);
      stage.isLeader = true;
      stage.obstacle = async () => {
        stage.close();
      };
      await stage.pass(30);
      expect(stage.ran.length).to.equal(2);
    }));

  it('does not finish a replica replacement while the shard reports the old replica ids, even if they equal the new node ids', () =>
    onStage(async (stage) => {
      stage.topology = after(stage.topology, {
        kind: 'replaceReplica',
        shard: 1,
        from: 2,
        to: 4,
        nowMs: 3_000,
      });
      // The report still has the earlier members.
      stage.report = () => Promise.resolve({ voters: [4, 5, 6].map(replicaId), learners: [] });
      await stage.pass(3);
      expect(stage.ran).to.deep.equal([]);
    }));

  it('logs a stalled migration once per stall', () =>
    onStage(async (stage) => {
      const slots = [{ first: 0, last: 9 }];
      stage.topology = after(
        stage.topology,
        { kind: 'createShard', replication: 3 },
        { kind: 'setSetting', name: 'migrationGiveUpMs', value: 1000 },
        { kind: 'startMigrations', moves: [{ slots, source: 1, target: 2 }], nowMs: 1 },
      );
      await stage.pass(10);
      expect(stage.warnings).to.deep.equal([]);
      await stage.pass(10);
      expect(stage.warnings).to.deep.equal([
        'migration 1 (from slot 0 on, shard 1 to shard 2) is running and has made no progress for 10 s: ' +
          'check the leaders of both shards, and see quorate migration show 1',
      ]);
      expect(stage.controller.describeAutopilot()?.problems[0]).to.include({
        kind: 'migration_blocked',
      });
      stage.topology = after(stage.topology, {
        kind: 'moveSlots',
        id: 1,
        slots: [{ first: 0, last: 0 }],
        keys: 0,
        bytes: 0,
        freezeMs: 0,
        nowMs: 1,
      });
      await stage.pass(10);
      expect(stage.warnings).to.have.length(1);
      await stage.pass(10);
      expect(stage.warnings).to.have.length(2);
    }));
});
