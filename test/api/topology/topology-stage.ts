/**
 * Test support: a node that serves its topology and a node that follows it. All messages are
 * encoded and decoded.
 */
import { createCodec } from '../../../proto/definitions.js';
import type { TopologyReply, WatchEvent, WatchRequest } from '../../../proto/messages.js';
import { buildTopologyUpdate } from '../../../src/api/services/admin-service.js';
import { TopologyFeed } from '../../../src/api/services/topology-feed.js';
import { TopologyService } from '../../../src/api/services/topology-service.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { ManualClock } from '../../support/manual-clock.js';

const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');
const replyCodec = createCodec<TopologyReply>('quorate.v1.TopologyReply');

export const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

export class Source {
  topology: Topology;
  /** One entry per update sent: "whole" for a full topology, or the number of deltas. */
  readonly sent: ('whole' | number)[] = [];
  lastBytes = 0;
  /** Watchers read no further event until this resolves. */
  reading: Promise<void> = Promise.resolve();
  /** A hook that modifies events in transit. */
  alter = (event: WatchEvent): WatchEvent => event;
  private readonly service: TopologyService;

  constructor(topology: Topology) {
    this.topology = topology;
    this.service = new TopologyService({
      clock: new ManualClock(),
      topology: () => this.topology,
      leaders: () => [],
      onMapVersion: () => undefined,
      watchersMax: 100,
    });
  }

  /**
   * Applies these topologies in one event-loop tick, so that watchers receive them in one event.
   */
  async take(...topologies: readonly Topology[]): Promise<void> {
    await turn();
    for (const topology of topologies) {
      this.topology = topology;
      this.service.onTopology();
    }
    await turn();
  }

  watch(request: WatchRequest, onEvent: (event: WatchEvent) => void): () => void {
    const flush = (bytes: Uint8Array): Promise<void> => {
      const event = eventCodec.decode(bytes);
      const { topology, changes = [], patches = [] } = event;
      this.note(topology ? 'whole' : changes.length + patches.length, bytes);
      onEvent(this.alter(event));
      return this.reading;
    };
    const sink = { ended: false, access: () => undefined, send: flush, flush };
    void Promise.resolve().then(() => this.service.watch(request, sink));
    return () => {
      sink.ended = true;
    };
  }

  get(knownVersion = 0, knownDigest = 0): TopologyReply {
    const source = {
      topology: () => this.topology,
      patchesSince: this.service.patchesSince.bind(this.service),
    };
    const bytes = replyCodec.encode(buildTopologyUpdate(source, { knownVersion, knownDigest }));
    const reply = replyCodec.decode(bytes);
    this.note(reply.document === '' ? (reply.patches?.length ?? 0) : 'whole', bytes);
    return reply;
  }

  private note(what: 'whole' | number, bytes: Uint8Array): void {
    if (what === 0) return;
    this.sent.push(what);
    this.lastBytes = bytes.byteLength;
  }
}

/** A node without a replica of the metadata group. */
export class Follower {
  readonly view = new ClusterView();
  readonly troubles: string[] = [];
  private readonly clock = new ManualClock();
  private readonly feed: TopologyFeed;
  private watched: Source | undefined;
  private asked: Source | undefined;

  constructor(known: Topology) {
    this.view.update(known);
    this.feed = new TopologyFeed({
      clock: this.clock,
      log: (_level, { reason }) => this.troubles.push(String(reason)),
      node: 99,
      clusterId: known.clusterId,
      directoryId: '',
      initialAddresses: [],
      view: this.view,
      link: {
        getTopology: (_address, version, digest) =>
          this.asked
            ? Promise.resolve(this.asked.get(version, digest))
            : Promise.reject(new Error('does not answer')),
      },
      hasLocalSource: () => false,
      onTopology: (topology) => {
        this.view.update(topology);
      },
      watch: ({ request, onEvent }) => {
        if (this.watched === undefined) throw new Error('the test has named no node to watch');
        return this.watched.watch(request, onEvent);
      },
    });
  }

  /** Advances the clock until the feed switches to the next node, which is `source`. */
  async watch(source: Source): Promise<void> {
    this.watched = source;
    this.clock.jump(15_500);
    await turn();
  }

  /** Announces a newer version, so that the feed fetches it from `source`. */
  async ask(source: Source): Promise<void> {
    this.asked = source;
    this.feed.onMapVersion(this.view.version + 1);
    await turn();
    this.asked = undefined;
  }
}
