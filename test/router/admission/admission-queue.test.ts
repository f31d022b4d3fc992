import { expect } from 'chai';
import {
  AdmissionQueue,
  ConnectionQueue,
  tickCostMax,
} from '../../../src/router/admission/admission-queue.js';
import { ManualClock } from '../../support/manual-clock.js';

const cost = 4;
const tickMs = 10;

class Client {
  readonly queue: ConnectionQueue;
  readonly latencies: number[] = [];
  started = 0;
  refused = 0;
  pending = 0;
  /** True if the client's requests wait for a lock, and so never finish. */
  isStuck = false;
  private readonly node: ModelNode;

  constructor(node: ModelNode) {
    this.node = node;
    this.queue = new ConnectionQueue(node.admission);
  }

  send(count: number, timeoutMs = 10_000): void {
    const { queue, node } = this;
    const sentMs = node.monotonicMs();
    const onAdmitted = (): void => {
      const cohort = queue.begin(cost);
      this.started++;
      if (this.isStuck) return;
      node.running.push(() => {
        queue.end(cohort, cost);
        this.pending--;
        this.latencies.push(node.monotonicMs() - sentMs);
      });
    };
    for (let n = 0; n < count; n++) {
      if (queue.refuses(timeoutMs)) this.refused++;
      else {
        this.pending++;
        const waiter = { onAdmitted };
        const fail = (): void => {
          queue.remove(waiter);
          this.pending--;
          this.refused++;
        };
        if (queue.request(waiter, cost, { deadlineMs: sentMs + timeoutMs, fail })) onAdmitted();
      }
    }
  }
}

/** A node that finishes a fixed number of requests in each tick, in the order in which they started. */
class ModelNode extends ManualClock {
  readonly running: (() => void)[] = [];
  private idleMs = 0;
  private readonly callbacks: (() => void)[] = [];
  readonly admission = new AdmissionQueue(this, () => this.idleMs);
  perTick = 20;
  /** True if a leader does the work, so that this node's own event loop stays idle. */
  isForwarding = false;
  /** The time that a request spends between nodes, in addition to its work. */
  transitMs = 0;

  override atEndOfTick(run: () => void): void {
    this.callbacks.push(run);
  }

  run(ms: number, onTick = (): void => undefined): void {
    for (let passedMs = 0; passedMs < ms; passedMs += tickMs) {
      onTick();
      for (const callback of this.callbacks.splice(0)) callback();
      const finished = this.running.splice(0, this.perTick);
      const busyShare = finished.length / this.perTick;
      this.idleMs += this.isForwarding ? tickMs : tickMs * (1 - busyShare);
      if (this.isForwarding && busyShare === 1) this.admission.limit.onPeerBusy();
      this.jump(tickMs);
      for (const finish of finished)
        if (this.transitMs === 0) finish();
        else this.after(this.transitMs, finish);
    }
  }
}

describe('the admission queue', () => {
  let node: ModelNode;
  beforeEach(() => (node = new ModelNode()));
  const connect = (length: number): Client[] => Array.from({ length }, () => new Client(node));

  it('D302: starts a bounded amount of work in one tick, and serves connections in turn', () => {
    const [first, second] = [new Client(node), new Client(node)];
    const perTick = tickCostMax / cost;
    first.send(1000);
    second.send(1000);
    expect([first.started, second.started]).to.deep.equal([perTick, 0]);
    node.run(tickMs);
    expect([first.started, second.started]).to.deep.equal([1.5 * perTick, perTick / 2]);
  });

  it('D302: lets a lone request overtake many busy connections', () => {
    for (const client of connect(200)) client.send(20);
    const bystander = new Client(node);
    bystander.send(1);
    node.run(tickMs);
    expect(bystander.started).to.equal(1);
  });

  for (const connections of [1, 60])
    it(`D303: refuses the excess of three times its capacity on ${connections} connections, and recovers`, () => {
      const [busy, modest] = [connect(connections), new Client(node)];
      const offer = (): void => {
        for (const client of busy) client.send(60 / connections);
        if (node.monotonicMs() % 50 === 0) modest.send(1);
      };
      node.run(4000, offer);
      for (const client of [...busy, modest]) client.latencies.length = 0;
      node.run(2000, offer);
      const latencies = [...busy, modest].flatMap((client) => client.latencies);
      expect(latencies).to.have.length(4000);
      expect(Math.max(...latencies)).to.be.below(1000);
      expect(modest.refused).to.equal(0);
      node.run(1000);
      expect([node.admission.length, node.running.length]).to.deep.equal([0, 0]);
    });

  for (const isForwarding of [false, true])
    for (const factor of [3, 6])
      it(`wastes no work at ${factor} times the capacity of ${isForwarding ? 'its leader' : 'its own loop'}`, () => {
        node.isForwarding = isForwarding;
        const clients = connect(20);
        node.run(10_000, () => clients.forEach((client) => client.send(factor, 2000)));
        const latencies = clients.flatMap((client) => client.latencies);
        expect(latencies.length).to.be.above(19_900);
        expect(Math.max(...latencies)).to.be.below(2000);
      });

  it('keeps its queue short when refusals have emptied it, and takes a burst again later', () => {
    const client = new Client(node);
    node.run(3000, () => client.send(60, 2000));
    node.run(500);
    expect(node.admission.length).to.equal(0);
    node.run(900, () => client.send(60));
    expect(node.admission.length).to.be.below(1000);
    node.run(2000);
    client.refused = 0;
    node.run(900, () => client.send(60));
    expect(client.refused).to.equal(0);
  });

  it('starts a call after a long wait if it still has time', () => {
    node.perTick = 1;
    const client = new Client(node);
    node.run(400, () => client.send(1));
    client.send(1000);
    node.run(10_100);
    expect([client.refused, client.pending]).to.deep.equal([0, 0]);
  });

  it('lifts the limit when the leader is no longer busy, and never passes on its mark', () => {
    node.isForwarding = true;
    const [client, stuck] = [new Client(node), Object.assign(new Client(node), { isStuck: true })];
    node.run(2000, () => client.send(60, 2000));
    expect(node.admission.limit.checkBusy()).to.equal(false);
    node.run(4000);
    node.run(2000, () => stuck.send(60));
    expect(stuck.started).to.equal(12_000);
  });

  it('keeps a busy leader at its full rate although requests spend 300 ms in transit', () => {
    const { limit } = node.admission;
    node.transitMs = 300;
    limit.getDistanceMs = () => 150;
    const client = new Client(node);
    const overload = (): void => {
      limit.onPeerBusy();
      client.send(60);
    };
    node.run(6000, overload);
    const before = client.latencies.length;
    node.run(2000, overload);
    expect(client.latencies.length - before).to.equal((2000 / tickMs) * node.perTick);
    expect(node.running.length, 'requests that wait for the leader').to.be.below(500);
  });

  it('D303: refuses nothing of a burst', () => {
    const client = new Client(node);
    node.run(900, () => client.send(60));
    expect([client.refused, node.admission.length > 1000]).to.deep.equal([0, true]);
  });

  for (const [connections, depth] of [
    [1, 512],
    [2000, 1],
  ] as const)
    it(`D303: refuses nothing of ${connections} x ${depth} workers on a slow machine`, () => {
      node.perTick = 4;
      const clients = connect(connections);
      node.run(4000, () => clients.forEach((client) => client.send(depth - client.pending)));
      expect(clients.filter(({ refused }) => refused > 0)).to.have.length(0);
    });

  it('refuses a call that would spend most of its time in the queue', () => {
    node.perTick = 4;
    const client = new Client(node);
    node.run(4000, () => client.send(512 - client.pending));
    client.send(1, 200);
    expect(client.refused).to.equal(1);
  });

  it('does not limit requests that wait while the node is idle', () => {
    const client = Object.assign(new Client(node), { isStuck: true });
    node.run(2000, () => client.send(60));
    expect(client.started).to.equal(12_000);
  });

  it('stops counting requests that wait for a lock while the node is busy', () => {
    const stuck = Object.assign(new Client(node), { isStuck: true });
    const [client, light] = [new Client(node), connect(20)];
    const keepBusy = (): void => light.forEach((each) => each.send(1));
    stuck.send(1000);
    node.run(1300, keepBusy);
    client.send(100);
    expect(client.started).to.equal(100);
  });
});
