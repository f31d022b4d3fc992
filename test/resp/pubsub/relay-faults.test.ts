import { expect } from 'chai';
import { allNotifications } from '../../../src/resp/pubsub/notification-channels.js';
import { cases } from '../../support/cases.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { RelayCluster, type Listener } from '../support/relay-cluster.js';

/** A stream ends, and a silence is noticed by every node, within this time. */
const settleMs = 16_000;

async function startCluster(level = 9): Promise<RelayCluster> {
  const cluster = new RelayCluster();
  cluster.level = level;
  for (const id of cluster.members) cluster.start(id);
  await cluster.advance(1000);
  return cluster;
}

const listConnected = (...listeners: readonly Listener[]): boolean[] =>
  listeners.map(({ isConnected }) => isConnected);

describe('pub/sub among three voters and a read replica', () => {
  let cluster: RelayCluster;
  beforeEach(async () => {
    cluster = await startCluster();
  });

  async function subscribe(...args: Parameters<RelayCluster['subscribe']>): Promise<Listener> {
    const listener = cluster.subscribe(...args);
    while (!listener.isConfirmed) await cluster.advance(100);
    return listener;
  }

  /** Waits for the reply. */
  async function publish(node: number, text: string): Promise<void> {
    const state = { hasReplied: false };
    void cluster.publish(node, text).then(() => (state.hasReplied = true));
    await cluster.advance(0);
    while (!state.hasReplied) await cluster.advance(100);
  }

  it('D1010: skips the nodes without any subscriber, and disturbs no subscriber that comes later', async () => {
    await subscribe(2, 'other');
    for (const text of ['a', 'b']) await publish(1, text);
    expect(cluster.relayed).to.deep.equal(['2:a', '2:b']);
    // These connections are as old as the last message, of which their nodes have not heard yet.
    const listeners = [cluster.subscribe(3), cluster.subscribe(cluster.reader)];
    await cluster.advance(100);
    await publish(1, 'c');
    await cluster.advance(settleMs);
    expect(listConnected(...listeners)).to.deep.equal([true, true]);
    expect(listeners.map(({ heard }) => heard)).to.deep.equal([['c'], ['c']]);
  });

  it('D1010: disconnects a subscriber that was skipped because it came during a partition', async () => {
    // Node 2 still reaches a quorum, so only the gap can disconnect its subscriber.
    cluster.cut(1, 2);
    const listener = await subscribe(2);
    await publish(1, 'a');
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(true);
    cluster.cuts.clear();
    await cluster.advance(4000);
    expect(listener).to.deep.include({ heard: [], isConnected: false });
  });

  it('D1011: disconnects nobody if a quiet node crashes and restarts', async () => {
    const listeners = [await subscribe(2), await subscribe(cluster.reader)];
    await publish(1, 'a');
    await cluster.advance(settleMs);
    cluster.crash(1);
    await cluster.advance(settleMs);
    cluster.start(1);
    await cluster.advance(settleMs);
    expect(listConnected(...listeners)).to.deep.equal([true, true]);
  });

  it('D1011: reports once what a node has published during a partition, when it has restarted', async () => {
    const listeners = [await subscribe(2), await subscribe(cluster.reader)];
    for (const node of [2, cluster.reader]) cluster.cut(1, node);
    await publish(1, 'a');
    await cluster.advance(settleMs);
    cluster.crash(1);
    cluster.cuts.clear();
    cluster.start(1);
    await cluster.advance(1000);
    const later = await subscribe(2);
    cluster.crash(1);
    cluster.start(1);
    await cluster.advance(settleMs);
    expect(listConnected(...listeners, later)).to.deep.equal([false, false, true]);
  });

  it('D1011: reports a skipped message even if its node crashes right after the reply', async () => {
    cluster.cut(1, 2);
    const listener = await subscribe(2);
    await publish(1, 'a');
    cluster.crash(1);
    cluster.cuts.clear();
    cluster.start(1);
    await cluster.advance(1000);
    expect(listener.isConnected).to.equal(false);
  });

  it('D1011: disconnects only once if a publishing node restarts before its silence is noticed', async () => {
    const listener = await subscribe(2);
    await publish(1, 'a');
    cluster.crash(1);
    cluster.start(1);
    await cluster.advance(1000);
    const later = await subscribe(2);
    await cluster.advance(settleMs);
    expect(listConnected(listener, later)).to.deep.equal([false, true]);
  });

  it('D1012: keeps the streams open while a job that publishes waits for its commit', async () => {
    const listener = await subscribe(2);
    void cluster.get(1).relay.prepare(Symbol());
    await cluster.advance(8000);
    cluster.crash(1);
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(false);
  });

  for (const restarts of [false, true])
    it(`D1013: disconnects only those who may miss a notification if a quiet voter ${restarts ? 'restarts' : 'stays away'}`, async () => {
      cluster.hasNotifications = true;
      const affected = [
        await subscribe(2, '__keyevent@0__:set'),
        await subscribe(2, '__keyspace@0__:user*', 'pattern'),
        await subscribe(cluster.reader, '*', 'pattern'),
      ];
      const others = [await subscribe(2), await subscribe(2, 'celery*', 'pattern')];
      await cluster.advance(2000);
      await cluster.stop(3);
      await cluster.advance(settleMs);
      expect(listConnected(...affected), 'after an orderly stop').not.to.include(false);
      cluster.start(3);
      await cluster.advance(2000);
      cluster.crash(1);
      if (restarts) cluster.start(1);
      await cluster.advance(restarts ? 1000 : settleMs);
      expect(listConnected(...affected)).not.to.include(true);
      expect(listConnected(...others)).not.to.include(false);
    });

  it('D1014: tells a node that was cut off of the crash of a publisher that stays away', async () => {
    const listeners = [await subscribe(2), await subscribe(cluster.reader)];
    for (const node of [2, cluster.reader]) cluster.isolate(node);
    await publish(1, 'a');
    cluster.crash(1);
    cluster.cuts.clear();
    await cluster.advance(settleMs);
    expect(listConnected(...listeners)).to.deep.equal([false, false]);
  });

  it('D1014: ignores a silence that only another node has noticed', async () => {
    const listener = await subscribe(2);
    await publish(1, 'a');
    cluster.cuts.add('1>3');
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(true);
  });

  for (const cutOffMs of [0, 1000, 4000])
    it(`D1110: disconnects when a node is removed ${cutOffMs} ms after it was cut off`, async () => {
      const listener = await subscribe(2);
      cluster.cut(1, 2);
      cluster.publish(1, 'a').catch(String);
      await cluster.advance(cutOffMs);
      cluster.members.delete(1);
      await cluster.advance(settleMs);
      expect(listener.isConnected).to.equal(false);
    });

  it('D1110: disconnects at the removal of a node that stopped in order, and restarted while it was cut off', async () => {
    const listener = await subscribe(2);
    await cluster.stop(1);
    cluster.cut(1, 2);
    cluster.start(1);
    await publish(1, 'a');
    cluster.members.delete(1);
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(false);
  });

  it('D1110: disconnects if a removed node answers once, and crashes before it can report its gap', async () => {
    const listener = await subscribe(2);
    // As the only voter of a shard, the node publishes although no other node knows of its open stream.
    cluster.groups = [[1], [2, 3]];
    cluster.isolate(1);
    void cluster.publish(1, 'a');
    await cluster.advance(300);
    cluster.cuts.clear();
    cluster.members.delete(1);
    await cluster.advance(2500);
    cluster.crash(1);
    await cluster.advance(settleMs);
    expect(listener.heard).to.deep.equal([]);
    expect(listener.isConnected).to.equal(false);
  });

  it('D1110: disconnects nobody if a node is removed and then stopped in order', async () => {
    const listener = await subscribe(2);
    await publish(1, 'a');
    cluster.members.delete(1);
    await cluster.advance(1000);
    await cluster.stop(1);
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(true);
  });

  it('D1120: disconnects nobody if a removed node drains its clients before it announces its stop', async () => {
    const listener = await subscribe(2);
    cluster.members.delete(1);
    await cluster.advance(1000);
    await cluster.stop(1, 2000);
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(true);
  });

  it('D1086: disconnects nobody at an orderly stop after a job that has not committed here', async () => {
    const listener = await subscribe(2);
    void cluster.get(1).relay.prepare(Symbol());
    await cluster.advance(1000);
    await cluster.stop(1);
    cluster.start(1);
    await cluster.advance(settleMs);
    expect(listener.isConnected).to.equal(true);
  });

  it('D1087: refuses to publish with a full disk, and writes its record when it can', async () => {
    const listener = await subscribe(2);
    cluster.diskFaults.set(1, 'full');
    const outcome = cluster.publish(1, 'a').catch(String);
    await cluster.advance(1000);
    expect(await outcome).to.contain('cannot write relay.json');
    cluster.diskFaults.clear();
    await cluster.advance(2000);
    expect(cluster.disks.get(1)).to.have.length(3);
    await publish(1, 'b');
    expect(listener.heard).to.deep.equal(['b']);
  });

  it('D1087: gives up on a disk that hangs for long, and publishes nothing afterwards', async () => {
    const listener = await subscribe(2);
    cluster.diskFaults.set(1, 'hanging');
    const outcome = cluster.publish(1, 'a').catch(String);
    await cluster.advance(31_000);
    expect(await outcome).to.contain('cannot write relay.json (no answer within 30 s)');
    cluster.diskFaults.clear();
    await cluster.advance(settleMs);
    expect(listener).to.deep.include({ heard: [], isConnected: true });
  });

  it('D1087: publishes once a hanging disk has taken its record', async () => {
    const listener = await subscribe(2);
    cluster.diskFaults.set(1, 'hanging');
    void cluster.publish(1, 'a');
    await cluster.advance(settleMs);
    expect(listener.heard).to.deep.equal([]);
    cluster.diskFaults.clear();
    await cluster.advance(1000);
    expect(listener.heard).to.deep.equal(['a']);
  });

  for (const fault of ['full', 'hanging'] as const)
    it(`D1087: hides no loss after a ${fault} disk, from a node that has restarted while it was cut off`, async () => {
      await subscribe(3);
      cluster.diskFaults.set(1, fault);
      cluster.publish(1, 'a').catch(String);
      await cluster.advance(1000);
      cluster.isolate(3);
      cluster.crash(3);
      cluster.start(3);
      const listener = await subscribe(3);
      let isAcknowledged = false;
      cluster.publish(1, 'b').then(() => (isAcknowledged = true), String);
      await cluster.advance(3000);
      cluster.crash(1);
      cluster.diskFaults.clear();
      cluster.start(1);
      cluster.cuts.clear();
      await cluster.advance(settleMs);
      expect(listener.heard).to.deep.equal([]);
      expect(isAcknowledged && listener.isConnected, 'a silent loss').to.equal(false);
    });

  it('D1088: disconnects the subscribers of a running node that is removed, and no others', async () => {
    const listeners = [await subscribe(2), await subscribe(3)];
    cluster.members.delete(3);
    await cluster.advance(settleMs);
    expect(listConnected(...listeners)).to.deep.equal([true, false]);
  });

  it('D1089: reports lost notifications to those who can receive one, on all nodes', async () => {
    const name = '__keyevent@0__:set';
    const listeners = [await subscribe(1, name), await subscribe(2, name), await subscribe(2)];
    cluster.get(1).broker.publishLoss(allNotifications);
    await cluster.advance(1000);
    expect(listConnected(...listeners)).to.deep.equal([false, false, true]);
  });
});

/** Returns how many pairs of a message and a subscriber that is still connected it has checked. */
async function runRandomHistory(pick: (count: number) => number, label: string): Promise<number> {
  const cluster = await startCluster(pick(3) === 0 ? 8 : 9);
  const listeners: ReturnType<RelayCluster['subscribe']>[] = [];
  const owed: (readonly [Listener, string])[] = [];
  const hasFaults = pick(4) > 0;
  for (let step = 0; step < 25; step++) {
    const [node, action, text] = [1 + pick(4), pick(hasFaults ? 20 : 15), `m${step}`];
    const present = listeners.filter(({ isConfirmed }) => isConfirmed);
    const owe = (): void => void owed.push(...present.map((each) => [each, text] as const));
    if (!cluster.isRunning(node)) cluster.start(node);
    else if (action < 3) listeners.push(cluster.subscribe(node));
    else if (action < 7) void cluster.publish(node, text).then(owe, String);
    else if (action < 8) listeners.splice(pick(listeners.length), 1)[0]?.leave();
    else if (action < 10) cluster.levels.set(node, 9);
    else if (action < 14) await cluster.advance(pick(2) === 0 ? pick(500) : pick(13_000), 250);
    else if (action < 15) await cluster.advance(0);
    else if (action < 16) cluster.isolate(node);
    else if (action < 17) cluster.cuts.add(`${node}>${1 + pick(4)}`);
    else if (action < 18) cluster.cuts.clear();
    else cluster.crash(node);
  }
  cluster.cuts.clear();
  for (const id of cluster.members) if (!cluster.isRunning(id)) cluster.start(id);
  await cluster.advance(settleMs, 250);
  if (!hasFaults) expect(listConnected(...listeners), label).not.to.include(false);
  for (const { heard } of listeners) expect(new Set(heard).size, label).to.equal(heard.length);
  const checked = owed.filter(([{ isConnected }]) => isConnected);
  for (const [{ heard }, text] of checked) expect(heard, label).to.include(text);
  return checked.length;
}

describe('pub/sub under random partitions, crashes, late subscriptions and a rising level', function () {
  this.timeout(600_000);

  it('D1010, D1011: gives a subscriber every acknowledged message once, or disconnects it', async () => {
    const random = createSeededRandom();
    const pick = (count: number): number => Math.floor(random() * count);
    const rounds = cases(100, 20);
    let checked = 0;
    for (let round = 0; round < rounds; round++)
      checked += await runRandomHistory(pick, `round ${round}`);
    expect(checked).to.be.above(rounds);
  });
});
