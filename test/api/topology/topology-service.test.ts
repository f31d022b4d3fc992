import { expect } from 'chai';
import { createCodec } from '../../../proto/definitions.js';
import type { WatchEvent } from '../../../proto/messages.js';
import type { ReplySink } from '../../../src/api/grpc/stream-methods.js';
import { TopologyService, type KnownLeader } from '../../../src/api/services/topology-service.js';
import { KvError } from '../../../src/runtime/errors.js';
import { emptyTopology, type Topology } from '../../../src/meta/topology/topology.js';
import type { Clock } from '../../../src/runtime/clock.js';

const codec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

/**
 * Formats an event as "v3 +map 1:2@5": the version, whether the slot map is included, and
 * shard:leader@term.
 */
function shown(bytes: Uint8Array): string {
  const { version = 0, topology, leaders = [] } = codec.decode(bytes);
  const told = leaders.map(({ shardId, nodeId, term }) => `${shardId}:${nodeId}@${term}`);
  return [`v${version}`, ...(topology ? ['+map'] : []), ...told].join(' ');
}

class Sink implements ReplySink<Uint8Array> {
  readonly access = (): undefined => undefined;
  ended = false;
  readonly told: string[] = [];
  /** Called when the test lets a slow watcher resume reading. */
  private waiting: (() => void) | undefined;
  private slow = false;

  send(bytes: Uint8Array): Promise<void> {
    this.told.push(shown(bytes));
    if (!this.slow) return Promise.resolve();
    return new Promise((resolve) => {
      this.waiting = resolve;
    });
  }

  stall(): void {
    this.slow = true;
  }

  read(): void {
    this.slow = false;
    this.waiting?.();
  }
}

function world(): {
  service: TopologyService;
  change: (version: number) => Promise<void>;
  lead: (...leaders: KnownLeader[]) => void;
  pass: (ms: number) => Promise<void>;
  named: number[];
} {
  let topology: Topology = emptyTopology;
  let leaders: readonly KnownLeader[] = [];
  let tick: () => void = () => undefined;
  const named: number[] = [];
  const clock: Clock = {
    monotonicMs: () => 0,
    wallMs: () => 0,
    every: (_ms, run) => {
      tick = run;
      return () => undefined;
    },
    after: () => () => undefined,
    atEndOfTick: (run) => {
      run();
    },
  };
  const service = new TopologyService({
    clock,
    topology: () => topology,
    leaders: () => leaders,
    onMapVersion: (version) => named.push(version),
    watchersMax: 2,
  });
  const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
  return {
    service,
    named,
    change: async (version) => {
      topology = { ...emptyTopology, version };
      service.onTopology();
      await turn();
    },
    lead: (...now) => {
      leaders = now;
    },
    pass: async (ms) => {
      for (let n = 0; n < ms / 100; n++) tick();
      await turn();
    },
  };
}

describe('the RPC that streams cluster topology changes (Topology.Watch)', () => {
  it('sends newer topologies, leader changes and heartbeats, each in its most compact form', async () => {
    const { service, change, lead, pass } = world();
    const sink = new Sink();
    void service.watch({}, sink);
    await change(3);
    lead({ shard: 1, node: 2, term: 5 }, { shard: 2, node: 1, term: 4 });
    await pass(100);
    lead({ shard: 1, node: 3, term: 6 }, { shard: 2, node: 1, term: 4 });
    await pass(100);
    await pass(2000);
    await change(4);
    expect(sink.told).to.deep.equal([
      'v0',
      'v3 +map',
      'v3 1:2@5 2:1@4',
      'v3 1:3@6',
      'v3',
      'v4 +map',
    ]);
    service.close();
  });

  it('sends a slow watcher only the newest topology when it reads again', async () => {
    const { service, change } = world();
    const [slow, quick] = [new Sink(), new Sink()];
    slow.stall();
    for (const sink of [slow, quick]) void service.watch({}, sink);
    for (const version of [1, 2, 3, 4]) await change(version);
    expect(quick.told).to.deep.equal(['v0', 'v1 +map', 'v2 +map', 'v3 +map', 'v4 +map']);
    expect(slow.told).to.deep.equal(['v0']);
    slow.read();
    await change(4);
    expect(slow.told).to.deep.equal(['v0', 'v4 +map']);
    service.close();
  });

  it('limits the number of watchers, and accepts a new one after another disconnects', async () => {
    const { service, pass } = world();
    const sinks = [new Sink(), new Sink()];
    for (const sink of sinks) void service.watch({}, sink);
    const refused: unknown = await service.watch({}, new Sink()).catch((e: unknown) => e);
    expect(refused).to.be.instanceOf(KvError);
    expect((refused as KvError).fields).to.include({ code: 'KV_OVERLOADED', limit: 2 });
    for (const sink of sinks) sink.ended = true;
    await pass(100);
    const late = new Sink();
    void service.watch({}, late);
    expect(late.told).to.deep.equal(['v0']);
    service.close();
  });

  it('sends the current topology to a watcher that claims a higher version, and tells its own node of the claimed version', async () => {
    const { service, change, named } = world();
    await change(3);
    const sink = new Sink();
    void service.watch({ fromVersion: 2 ** 60 }, sink);
    await change(4);
    service.close();
    expect(new Set(sink.told)).to.deep.equal(new Set(['v3']));
    expect(named).to.deep.equal([2 ** 60]);
  });

  it('ends its watches when the node stops', async () => {
    const { service } = world();
    const watching = service.watch({}, new Sink());
    await Promise.resolve();
    service.close();
    await watching;
  });
});
