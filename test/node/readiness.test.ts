import { expect } from 'chai';
import { groupId, nodeId, type GroupId, type NodeId } from '../../raft/index.js';
import type { ReadOutcome } from '../../src/group/group.js';
import { metadataGroup, emptyTopology } from '../../src/meta/topology/topology.js';
import { Readiness } from '../../src/node/readiness.js';
import { ManualClock } from '../support/manual-clock.js';

const caughtUp: ReadOutcome = { kind: 'ready', index: 9, isLeaseValid: () => true };

class FakeReplica {
  readonly id: GroupId;
  isQuarantined = false;
  isBeingRebuilt = false;
  leaderNode: NodeId | undefined = nodeId(2);
  private readonly reads: ((outcome: ReadOutcome) => void)[] = [];

  constructor(id: GroupId) {
    this.id = id;
  }

  readIndex(_options: unknown, done: (outcome: ReadOutcome) => void): void {
    this.reads.push(done);
  }

  answer(outcome: ReadOutcome): void {
    expect(this.reads).to.have.length(1);
    this.reads.pop()?.(outcome);
  }
}

/** Starts a node whose peers are `connected`, `down`, or reject it with a code. */
function start(
  replicas: readonly FakeReplica[],
  states: readonly string[] = [],
  removal?: string,
  describeStartup: () => string | undefined = () => undefined,
  retention = { isBackfilling: false },
  view = { topology: emptyTopology },
): { readonly readiness: Readiness; readonly clock: ManualClock } {
  const clock = new ManualClock();
  const peers = states.map((code, at) => ({
    node: nodeId(at + 2),
    connected: code === 'connected',
    rejection: /^[A-Z]/.test(code) ? { code, message: 'why' } : undefined,
  }));
  const infrastructure = { host: { allGroups: () => replicas }, transport: { peers: () => peers } };
  const status = {
    describeRemoval: () => removal,
    describeStartup,
    describeLag: () => undefined,
    listPeerWarnings: () => [],
  };
  const readiness = new Readiness({ clock, infrastructure, retention, view }, status);
  readiness.start();
  return { readiness, clock };
}

describe('the readiness of a node', () => {
  it('D763: does not wait for a quarantined replica, but for its rebuild', () => {
    const replica = new FakeReplica(groupId(1));
    replica.isQuarantined = true;
    const { readiness } = start([replica]);
    expect(readiness.notReadyReason()).to.equal(undefined);
    replica.isBeingRebuilt = true;
    expect(readiness.notReadyReason()).to.equal('its replica of shard 1 is being rebuilt');
  });

  it('D386: serves after 10 s beside a shard without a leader, but is not ready', () => {
    const [healthy, leaderless] = [new FakeReplica(groupId(1)), new FakeReplica(groupId(2))];
    leaderless.leaderNode = undefined;
    const { readiness, clock } = start([leaderless, healthy], ['connected', 'down']);
    expect(readiness.notServingReason()).to.contain('shard 2');
    clock.jump(10_000);
    expect(readiness.notServingReason()).to.contain('shard 1');
    healthy.answer(caughtUp);
    for (const leader of [undefined, nodeId(2)]) {
      leaderless.leaderNode = leader;
      expect(readiness.notServingReason()).to.equal(undefined);
      expect(readiness.notReadyReason()).to.contain('shard 2');
    }
  });

  it('D574: waits for the watch history only after its start, and serves clients after 10 s of that', () => {
    const retention = { isBackfilling: true };
    const { readiness, clock } = start([], [], undefined, undefined, retention);
    clock.jump(10_000);
    expect(readiness.notReadyReason()).to.contain('watch history');
    expect(readiness.notServingReason()).to.equal(undefined);
    for (const isBackfilling of [false, true]) {
      retention.isBackfilling = isBackfilling;
      expect(readiness.notReadyReason()).to.equal(undefined);
    }
  });

  it('D924: waits for the serving level', () => {
    const view = { topology: { ...emptyTopology, version: 1, level: 7 } };
    const { readiness, clock } = start([], [], undefined, undefined, undefined, view);
    clock.jump(3_600_000);
    expect(readiness.notReadyReason()).to.contain('level 7, and this version serves from level 8');
    view.topology = { ...view.topology, level: 8 };
    expect(readiness.notReadyReason()).to.equal(undefined);
  });

  it('does not serve if it starts in isolation', () => {
    const replica = new FakeReplica(groupId(1));
    replica.leaderNode = undefined;
    const { readiness, clock } = start([replica], ['down', 'down']);
    clock.jump(10_000);
    expect(readiness.notServingReason()).to.contain('isolated');
  });

  it('waits until each replica has applied what was committed before the start', () => {
    const [one, two] = [new FakeReplica(groupId(1)), new FakeReplica(groupId(2))];
    const { readiness, clock } = start([one, two]);
    one.answer(caughtUp);
    two.answer({ kind: 'notReady', reason: 'noQuorum' });
    clock.jump(3_600_000);
    expect(readiness.notReadyReason()).to.equal('its replica of shard 2 is catching up');
    two.answer(caughtUp);
    expect(readiness.notReadyReason()).to.equal(undefined);
    readiness.markStopping();
    expect(readiness.notReadyReason()).to.equal('the node is shutting down');
  });

  it('D221: depends on the leaders of all local shards only until it has first been ready', () => {
    let problem: string | undefined = 'shard 1 has no leader';
    const { readiness } = start([], ['connected', 'down'], undefined, () => problem);
    expect(readiness.notReadyReason()).to.equal(problem);
    problem = undefined;
    expect(readiness.notReadyReason()).to.equal(undefined);
    problem = 'shard 1 has no leader';
    expect(readiness.notReadyReason()).to.equal(undefined);
  });

  for (const [peers, leader, isReady] of [
    [[], undefined, true],
    [['down'], 1, true],
    [['down'], undefined, false],
    [['down', 'down'], 2, false],
    [['connected', 'connected', 'down', 'down'], undefined, true],
    [['connected', 'down', 'down', 'down'], 2, true],
    [['connected', 'down', 'down', 'down'], undefined, false],
  ] as const)
    it(`D221: ${isReady ? 'lasts' : 'ends'} with the peers [${peers.join()}] and leader ${leader ?? 'none'}`, () => {
      const replica = new FakeReplica(groupId(1));
      const { readiness } = start([replica], peers);
      replica.answer(caughtUp);
      expect(readiness.notReadyReason()).to.equal(undefined);
      replica.leaderNode = leader && nodeId(leader);
      expect(readiness.notReadyReason() ?? 'ready').to.match(isReady ? /^ready$/ : /isolated/);
    });

  it('does not wait for a replica that has been removed', () => {
    const replica = new FakeReplica(groupId(1));
    const { readiness } = start([replica]);
    replica.answer({ kind: 'notReady', reason: 'closed' });
    expect(readiness.notReadyReason()).to.equal(undefined);
  });

  it('waits for the metadata replica, but not through an outage of its group', () => {
    const replica = new FakeReplica(metadataGroup);
    replica.leaderNode = undefined;
    const { readiness, clock } = start([replica]);
    expect(readiness.notReadyReason()).to.contain('metadata');
    clock.jump(10_000);
    expect(readiness.notReadyReason()).to.equal(undefined);
    replica.leaderNode = nodeId(2);
    expect(readiness.notReadyReason()).to.contain('metadata');
  });

  it('reports the removal of a node, although its peers reject it', () => {
    const { readiness } = start([], ['UNKNOWN_NODE', 'UNKNOWN_NODE'], 'node 1 was removed');
    expect(readiness.notReadyReason()).to.equal('node 1 was removed');
  });

  for (const [peers, reason] of [
    [['OTHER_DIRECTORY', 'down'], 'node 2 rejects this node: why'],
    [['connected', 'OTHER_DIRECTORY'], 'node 3 rejects this node: why'],
    [['UNKNOWN_NODE', 'UNKNOWN_NODE'], 'node 2 rejects this node: why'],
    [['connected', 'connected', 'UNKNOWN_NODE'], undefined],
    [['connected', 'OTHER_CLUSTER'], undefined],
  ] as const)
    it(`${reason === undefined ? 'holds' : 'fails'} with the peers ${peers.join(', ')}`, () => {
      expect(start([], peers).readiness.notReadyReason()).to.equal(reason);
    });
});
