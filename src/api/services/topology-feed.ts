/**
 * Fetches topology updates from other nodes, in two ways. First, a node without a connected
 * metadata replica watches a node that has one. Second, every node polls a few others when a
 * request mentions a newer map version. It also polls periodically, because the metadata group may
 * have been recovered by force without this node.
 *
 * Both ways transfer patches if the other node has them, and otherwise the full topology. Every
 * update goes through `onTopology`, which ignores older versions.
 */
import { watchTopology } from '../../wire/topology-watch.js';
import type { WatchEvent } from '../../../proto/messages.js';
import type { ClusterView } from '../../cluster/cluster-view.js';
import { digestTopology, applyPatch } from '../../meta/topology/patch.js';
import { findNode, parseTopology, type Topology } from '../../meta/topology/topology.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import { formatClusterIdentity } from '../../router/admission/cluster-guard.js';
import { locateNodes, type Destination } from '../../router/forwarding/forwarder.js';
import { clusterHeader } from '../../wire/identity-check.js';
import type { NodeLink } from '../../router/forwarding/node-link.js';

/** The interval between checks of whether to start, stop or rotate the watch. */
const checkIntervalMs = 500;
/**
 * How long one node is watched before switching to the next, because the watched node may be
 * partitioned without knowing it.
 */
const watchRotationMs = 15_000;
/**
 * How long one node is watched while this node has no topology yet. The interval is short because
 * the watched node may have no topology either, and can take 5 s to report that.
 */
const initialRotationMs = 6000;
/**
 * The minimum delay between polls triggered by a newer map version. It doubles after each poll that
 * finds nothing newer.
 */
const pollDelayMsMin = 250;
const pollDelayMsMax = 30_000;
/** The interval between periodic polls. The first one runs soon after startup. */
const periodicPollIntervalMs = 10_000;
/** The maximum number of nodes contacted in one poll. */
const nodesPerPollMax = 3;

export interface TopologyFeedOptions {
  readonly clock: Clock;
  readonly log: Log;
  /** This node's id. */
  readonly node: number;
  readonly clusterId: string;
  /** The id of this node's data directory, in the topology's hexadecimal form. */
  readonly directoryId: string;
  /**
   * The client addresses of the other initial nodes, which are contacted while no topology is
   * known.
   */
  readonly initialAddresses: readonly string[];
  /** This node's current knowledge of the topology. */
  readonly view: ClusterView;
  /** The client for admin RPCs to other nodes. */
  readonly link: Pick<NodeLink, 'getTopology'>;
  /**
   * Returns true if this node's own metadata replica receives updates, so that no watch is needed.
   */
  readonly hasLocalSource: () => boolean;
  readonly onTopology: (topology: Topology) => void;
  /** Replaces the HTTP/2 implementation of the watch, for the simulator and tests. */
  readonly watch?: typeof watchTopology;
}

export class TopologyFeed {
  private readonly options: TopologyFeedOptions;
  private roundRobinCounter = 0;
  /** Cancels the current watch. It is undefined while no node is watched. */
  private stopWatch: Cancel | undefined;
  private watchedSinceMs = 0;
  private readonly stopWatchCheck: Cancel;
  private isPolling = false;
  private pollDelayMs = pollDelayMsMin;
  private nextPollMs = 0;
  private nextPeriodicPollMs = 0;
  private closed = false;
  /**
   * The last topology that a patch failed to apply to. While it is current, the feed requests the
   * full topology instead of patches.
   */
  private unpatchableTopology: Topology | undefined;
  /**
   * The problems already logged, by source, so that each is logged once. A watch's entry is cleared
   * when it works again.
   */
  private readonly loggedProblems = new Map<string, string>();

  constructor(options: TopologyFeedOptions) {
    this.options = options;
    this.stopWatchCheck = options.clock.every(checkIntervalMs, () => {
      this.checkWatch();
    });
  }

  /**
   * Called when a request or reply mentions a map version. A newer version only triggers a poll and
   * is not trusted by itself, so a bogus version costs just a few polls with exponential backoff.
   */
  onMapVersion(version: number): void {
    const { view, clock } = this.options;
    if (version <= view.version || this.isPolling || this.closed) return;
    if (clock.monotonicMs() < this.nextPollMs) return;
    void this.pollWithBackoff();
  }

  close(): void {
    this.closed = true;
    this.stopWatchCheck();
    this.endWatch();
  }

  private checkWatch(): void {
    const watched = this.stopWatch !== undefined;
    this.pollIfDue();
    if (this.options.hasLocalSource()) this.endWatch();
    else if (
      !watched ||
      this.options.clock.monotonicMs() - this.watchedSinceMs > this.watchRotationMs
    )
      this.watchNextNode();
  }

  private get watchRotationMs(): number {
    return this.options.view.version === 0 ? initialRotationMs : watchRotationMs;
  }

  private endWatch(): void {
    this.stopWatch?.();
    this.stopWatch = undefined;
  }

  private watchNextNode(): void {
    const { view, clock, log, clusterId, watch = watchTopology } = this.options;
    const source = this.chooseNextSource();
    if (source === undefined) return;
    const { node, address: endpoint } = source;
    this.endWatch();
    this.watchedSinceMs = clock.monotonicMs();
    const onEnd = (reason: string): void => {
      this.stopWatch = undefined;
      if (this.loggedProblems.get(endpoint) === reason) return;
      this.loggedProblems.set(endpoint, reason);
      log('warn', { endpoint, reason }, 'the topology watch ended: trying another node');
    };
    // Keep a separate copy of the topology for this watch. Each patch builds on the previous event
    // of the same watch, whereas `view` may also be updated by polls.
    let watchedTopology = view.topology;
    this.stopWatch = watch({
      endpoint,
      expected: node === undefined ? undefined : { clusterId, nodeId: node },
      request: {
        fromVersion: watchedTopology.version,
        fromDigest: this.getRequestDigest(watchedTopology),
        withDocument: true,
        withChanges: true,
      },
      headers: { [clusterHeader]: formatClusterIdentity(view.topology) },
      startTimer: (ms, fire) => clock.after(ms, fire),
      keepsProcessAlive: true,
      onEvent: (event) => {
        try {
          watchedTopology = this.applyEvent(watchedTopology, event);
          this.adoptTopology(watchedTopology);
          this.loggedProblems.delete(endpoint);
        } catch (error) {
          this.endWatch();
          onEnd(`its reply cannot be read: ${String(error)}`);
        }
      },
      onEnd,
    });
  }

  /**
   * Returns the next node to watch. Only nodes with a metadata replica qualify, because the
   * others could end up watching each other in a cycle.
   */
  private chooseNextSource(): Destination | undefined {
    const sources = this.locateSources(this.options.view.topology.metadata.map(({ node }) => node));
    return sources[this.roundRobinCounter++ % Math.max(1, sources.length)];
  }

  /**
   * Returns the digest to send with a request, or 0 to request the full topology instead of
   * patches.
   */
  private getRequestDigest(known: Topology): number {
    return known.version === 0 || known === this.unpatchableTopology ? 0 : digestTopology(known);
  }

  /**
   * Returns the topology that results from applying a watch event to `known`. Throws if the
   * document or a patch is corrupt or does not apply.
   */
  private applyEvent(known: Topology, { topology, patches = [] }: WatchEvent): Topology {
    if (topology) return parseTopology(topology.document);
    try {
      return patches.reduce(applyPatch, known);
    } catch (error) {
      this.unpatchableTopology = known;
      throw error;
    }
  }

  private adoptTopology(document: Topology): void {
    const { view, clusterId, onTopology } = this.options;
    if (document.version <= view.version) return;
    // Ignore another cluster's topology: that cluster may have taken over a former node's address.
    if (document.clusterId !== clusterId) return;
    // Also ignore a cluster that has the same name but was initialized separately.
    if (view.version > 0 && document.birth !== view.topology.birth) return;
    if (view.version > 0 || this.listsOwnDataDirectory(document)) onTopology(document);
  }

  /**
   * Returns true if the topology lists this node with its current data directory. A node whose disk
   * was wiped has lost its votes and data, so it must not learn its old replica ids and recreate
   * those replicas.
   */
  private listsOwnDataDirectory(topology: Topology): boolean {
    const { node, directoryId, log } = this.options;
    const known = findNode(topology, node)?.directoryId;
    if (known === directoryId) return true;
    const problem = 'the cluster knows another data directory of this node, or none';
    if (!this.loggedProblems.has(problem))
      log(
        'error',
        { known, directoryId },
        `${problem}: check --data-directory and its mount. If the old disk is lost, add it as a new node: ` +
          'move this directory away, and start it with --seeds or --join',
      );
    this.loggedProblems.set(problem, '');
    return false;
  }

  private pollIfDue(): void {
    const nowMs = this.options.clock.monotonicMs();
    if (nowMs < this.nextPeriodicPollMs) return;
    this.nextPeriodicPollMs = nowMs + periodicPollIntervalMs;
    void this.poll();
  }

  /** Polls for a newer topology, and backs off exponentially while no node has one. */
  private async pollWithBackoff(): Promise<void> {
    const { clock } = this.options;
    this.isPolling = true;
    const isNewer = await this.poll();
    this.isPolling = false;
    this.pollDelayMs = isNewer ? pollDelayMsMin : Math.min(pollDelayMsMax, this.pollDelayMs * 2);
    this.nextPollMs = clock.monotonicMs() + this.pollDelayMs;
  }

  /** Asks a few other nodes for a newer topology. Returns true if the view was updated. */
  private async poll(): Promise<boolean> {
    const { view, link } = this.options;
    const known = view.topology;
    const before = known.version;
    for (const to of this.choosePollTargets()) {
      try {
        const topology = await link.getTopology(to, before, this.getRequestDigest(known));
        const { version, patches = [] } = topology;
        if (version > view.version)
          this.adoptTopology(
            this.applyEvent(known, patches.length > 0 ? { patches } : { topology }),
          );
      } catch {
        // The node is unreachable or its reply is unusable, so try the next one.
      }
      if (view.version > before || this.closed) break;
    }
    return view.version > before;
  }

  /**
   * Returns the nodes for one poll. The list starts with the metadata nodes, and successive
   * polls rotate through it.
   */
  private choosePollTargets(): readonly Destination[] {
    const { metadata, nodes } = this.options.view.topology;
    const present = nodes.filter(({ state }) => state !== 'removed').map(({ id }) => id);
    const all = this.locateSources([...metadata.map((each) => each.node), ...present]);
    const first = all.length <= nodesPerPollMax ? 0 : this.roundRobinCounter++ % all.length;
    return [...all.slice(first), ...all.slice(0, first)].slice(0, nodesPerPollMax);
  }

  /** Locates these nodes except this one. While no topology is known, it lists the initial addresses. */
  private locateSources(nodes: readonly number[]): readonly Destination[] {
    const { view, node: own, initialAddresses } = this.options;
    if (view.version === 0)
      return initialAddresses.map((address) => ({ node: undefined, address }));
    const others = [...new Set(nodes)].filter((node) => node !== own);
    return locateNodes(others, (node) => view.findClientAddress(node));
  }
}
