import { expect } from 'chai';
import { cases } from '../../support/cases.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { RelayCluster, type Listener } from '../support/relay-cluster.js';

/** Every node has noticed a silence or a removal, and has heard the gossip about it, within this time. */
const settleMs = 25_000;

/** Publishes, and remembers which subscribers are owed each acknowledged message. */
class History {
  readonly cluster = new RelayCluster();
  readonly listeners: Listener[] = [];
  readonly acknowledged: string[] = [];
  readonly errors: string[] = [];
  private readonly owed: (readonly [Listener, string])[] = [];
  private count = 0;

  static async start(level: number): Promise<History> {
    const history = new History();
    history.cluster.level = level;
    for (const id of history.cluster.members) history.cluster.start(id);
    await history.cluster.advance(1000);
    return history;
  }

  async subscribe(node: number): Promise<Listener> {
    const listener = this.cluster.subscribe(node);
    this.listeners.push(listener);
    while (!listener.isConfirmed) await this.cluster.advance(100);
    return listener;
  }

  publish(node: number): void {
    const text = `m${this.count++}`;
    const present = this.listeners.filter(({ isConfirmed }) => isConfirmed);
    this.cluster.publish(node, text).then(
      () => {
        this.acknowledged.push(text);
        this.owed.push(...present.map((each) => [each, text] as const));
      },
      (error) => this.errors.push(String(error)),
    );
  }

  /** Publishes twice a second. The application on `subscriberNode` subscribes again when it is disconnected. */
  async run(ms: number, publisherNode: number, subscriberNode?: number): Promise<void> {
    let listener: Listener | undefined;
    for (let left = ms; left > 0; left -= 500) {
      if (subscriberNode !== undefined && listener?.isConnected !== true)
        this.listeners.push((listener = this.cluster.subscribe(subscriberNode)));
      this.publish(publisherNode);
      await this.cluster.advance(500);
    }
  }

  /** Returns how many pairs of a message and a subscriber that is still connected it has checked. */
  async expectNoSilentLoss(label = ''): Promise<number> {
    await this.cluster.advance(settleMs, 250);
    const checked = this.owed.filter(([{ isConnected }]) => isConnected);
    const lost = checked.filter(([{ heard }, text]) => !heard.includes(text));
    expect(
      lost.map(([, text]) => text),
      label,
    ).to.deep.equal([]);
    return checked.length;
  }
}

for (const level of [8, 9])
  describe(`pub/sub while nodes join and leave at cluster level ${level}`, () => {
    let history: History;
    let cluster: RelayCluster;
    beforeEach(async () => {
      history = await History.start(level);
      ({ cluster } = history);
    });

    function cutOff(node: number): void {
      cluster.isolate(node);
      cluster.freezeView(node);
    }

    function join(node: number): void {
      cluster.members.add(node);
      cluster.start(node);
    }

    it('D1130: a node that is removed while it is cut off stops acknowledging messages', async () => {
      await history.run(2000, 1, 2);
      cutOff(1);
      cluster.members.delete(1);
      await history.run(40_000, 1, 2);
      await history.expectNoSilentLoss();
      expect(history.errors[0]).to.contain('a majority of neither');
    });

    it('D1130: refuses the first message of a quiet node that was cut off and removed long ago', async () => {
      cutOff(1);
      cluster.members.delete(1);
      await cluster.advance(settleMs);
      const local = await history.subscribe(1);
      history.publish(1);
      await cluster.advance(11_000);
      expect(history.errors).to.have.length(1);
      expect(local.heard).to.deep.equal([]);
    });

    it('D1130: does not count the answers of a minority that was cut off together', async () => {
      for (const node of [1, cluster.reader]) {
        for (const other of [2, 3]) cluster.cut(node, other);
        cluster.freezeView(node);
      }
      await history.run(12_000, 1);
      expect(history.acknowledged).to.deep.equal([]);
    });

    it('D1130: publishes with the majority of a shard while the metadata group has none', async () => {
      join(5);
      cluster.groups = [
        [3, 5, 2],
        [1, 2, 3],
      ];
      for (const node of [3, 5]) cluster.crash(node);
      const listener = await history.subscribe(2);
      await history.run(20_000, 1);
      expect(listener.heard).to.have.length(40);
    });

    it('D1130: waits through a short partition, and refuses at once only while a long one lasts', async () => {
      cluster.isolate(1);
      history.publish(1);
      await cluster.advance(5000);
      cluster.cuts.clear();
      await cluster.advance(settleMs);
      expect(history.acknowledged).to.deep.equal(['m0']);
      cluster.isolate(1);
      await history.run(11_000, 1);
      expect(history.errors).to.have.length(22);
      cluster.cuts.clear();
      await history.run(5000, 1);
      expect(history.acknowledged.at(-1)).to.equal('m32');
    });

    it('D1130: a removed node that reaches all members keeps publishing, also to a node that was idle', async () => {
      cluster.members.delete(1);
      await history.run(15_000, 1);
      const listener = await history.subscribe(2);
      await history.run(5000, 1);
      await history.expectNoSilentLoss();
      expect(history.errors).to.deep.equal([]);
      expect(listener.isConnected).to.equal(true);
      expect(listener.heard).to.have.length(10);
    });

    for (const knows of [true, false])
      it(`D1130: a removed node that reaches only a majority stops, if it ${knows ? 'knows' : 'must learn'} of its removal`, async () => {
        cluster.cut(1, 2);
        if (!knows) cluster.freezeView(1);
        cluster.members.delete(1);
        await history.run(40_000, 1, 2);
        await history.expectNoSilentLoss();
        expect(history.errors[0]).to.contain('was removed from the cluster');
      });

    it('D1130: a removed node does not rely on a stream that it has ended', async () => {
      cluster.members.delete(1);
      await cluster.advance(settleMs);
      await history.subscribe(2);
      history.publish(1);
      await cluster.advance(6500);
      cluster.isolate(1);
      history.publish(1);
      await history.expectNoSilentLoss();
      expect(history.acknowledged).to.deep.equal(['m0']);
    });

    for (const restarts of [false, true])
      it(`D1133: disconnects the subscribers of a removed node that ${restarts ? 'has restarted' : 'is cut off'}, again and again`, async () => {
        if (restarts) cluster.crash(2);
        else cutOff(2);
        cluster.members.delete(2);
        if (restarts) cluster.start(2);
        await history.run(40_000, 1, 2);
        await history.expectNoSilentLoss();
        expect(history.acknowledged).to.have.length(80);
      });

    it('D1133: keeps the subscribers of a node that is cut off briefly, or only from a minority', async () => {
      const listener = await history.subscribe(2);
      cluster.isolate(2);
      await cluster.advance(7000);
      cluster.cuts.clear();
      cluster.cut(2, 3);
      await cluster.advance(settleMs);
      expect(listener.isConnected).to.equal(true);
    });

    function startWithoutTopology(node: number): void {
      cluster.staleViews.set(node, []);
      cluster.levels.set(node, 8);
      cluster.start(node);
    }

    it('D1130, D1133: a node without a topology refuses messages, and disconnects its subscribers', async () => {
      startWithoutTopology(5);
      const listener = await history.subscribe(5);
      history.publish(5);
      await cluster.advance(12_000);
      expect(history.errors.join()).to.contain('has not joined a cluster');
      expect(listener).to.deep.include({ heard: [], isConnected: false });
    });

    it('D1130: a node that joins holds a message back until it knows the members', async () => {
      const listener = await history.subscribe(2);
      startWithoutTopology(5);
      history.publish(5);
      await cluster.advance(3000);
      cluster.members.add(5);
      cluster.staleViews.clear();
      cluster.levels.clear();
      await cluster.advance(settleMs);
      expect(listener).to.deep.include({ heard: ['m0'], isConnected: true });
    });

    it('D1130: refuses at once when it has begun to stop', async () => {
      cluster.isolate(1);
      history.publish(1);
      void cluster.get(1).relay.close();
      await cluster.advance(2000);
      history.publish(1);
      await cluster.advance(200);
      expect(history.errors.filter((each) => each.includes('shutting down'))).to.have.length(2);
    });

    it('D1131: ignores a node that returns, and finds a node gone that was removed long ago', async () => {
      join(5);
      cluster.freezeView(cluster.reader);
      cluster.crash(cluster.reader);
      cluster.members.delete(5);
      await cluster.advance(settleMs);
      cluster.crash(5);
      const listener = await history.subscribe(1);
      cluster.start(cluster.reader);
      await cluster.advance(500);
      cluster.staleViews.clear();
      await cluster.advance(settleMs);
      expect(listener.isConnected).to.equal(true);
    });

    it('D1131: disconnects on a node that has joined just after the removal of a publisher', async () => {
      await history.run(1000, 1);
      cutOff(1);
      cluster.members.delete(1);
      join(5);
      const listener = await history.subscribe(5);
      await history.run(2000, 1);
      await history.expectNoSilentLoss();
      expect(listener.isConnected).to.equal(false);
    });

    for (const crashes of [false, true])
      it(`D1132: tells a new node of the messages from before the publisher knew it${crashes ? ', even after a crash' : ''}`, async () => {
        await history.run(1000, 1);
        cutOff(1);
        join(5);
        const listener = await history.subscribe(5);
        await history.run(1000, 1);
        if (crashes) {
          cluster.crash(1);
          cluster.start(1);
        }
        cluster.cuts.clear();
        await history.expectNoSilentLoss();
        expect(listener.isConnected).to.equal(false);
      });

    it('D1132: disconnects nobody on a node that joins after the last message', async () => {
      await history.run(1000, 1);
      await cluster.advance(settleMs);
      cluster.freezeView(1);
      join(5);
      const listener = await history.subscribe(5);
      cluster.staleViews.clear();
      await history.expectNoSilentLoss();
      expect(listener.isConnected).to.equal(true);
    });
  });

/** The nodes 1 to 3 vote and stay. The others join and are removed, and stay cut off if they are at the end. */
async function runRandomHistory(pick: (count: number) => number, label: string): Promise<number> {
  const history = await History.start(8 + pick(2));
  const { cluster } = history;
  let lastNode = cluster.reader;
  for (let step = 0; step < 30; step++) {
    const [node, action] = [lastNode - pick(pick(2) === 0 ? 2 : lastNode), pick(20)];
    const isMember = cluster.members.has(node);
    if (!cluster.isRunning(node)) cluster.start(node);
    else if (action < 4 && isMember) history.listeners.push(cluster.subscribe(node));
    else if (action < 9) history.publish(node);
    else if (action < 13) await cluster.advance(pick(2) === 0 ? pick(500) : pick(13_000), 250);
    else if (action < 14) cluster.cut(node, 1 + pick(lastNode));
    else if (action < 15) cluster.crash(node);
    else if (action < 16) {
      cluster.cuts.clear();
      cluster.staleViews.clear();
    } else if (action < 17) {
      cluster.members.add(++lastNode);
      for (const stale of cluster.staleViews.keys()) cluster.cut(stale, lastNode);
      cluster.start(lastNode);
    } else if (node > 3 && action < 19) cluster.members.delete(node);
    else if (node > 3) {
      cluster.isolate(node);
      cluster.freezeView(node);
    }
  }
  for (const cut of cluster.cuts)
    if (cut.split('>').every((node) => cluster.members.has(Number(node)))) cluster.cuts.delete(cut);
  for (const id of cluster.members) if (!cluster.isRunning(id)) cluster.start(id);
  for (const id of cluster.members) cluster.staleViews.delete(id);
  return history.expectNoSilentLoss(label);
}

describe('pub/sub under random joins, removals, partitions and crashes', function () {
  this.timeout(600_000);

  it('D1130, D1131, D1132: gives a subscriber every acknowledged message, or disconnects it', async () => {
    const random = createSeededRandom();
    const pick = (count: number): number => Math.floor(random() * count);
    const rounds = cases(100, 20);
    let checked = 0;
    for (let round = 0; round < rounds; round++)
      checked += await runRandomHistory(pick, `round ${round}`);
    expect(checked).to.be.above(rounds / 2);
  });
});
