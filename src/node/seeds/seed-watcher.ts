/**
 * The background task of a running node that was started with `--seeds`. With `--bootstrap`, a
 * founder submits `init` until the cluster exists. While a peer is unreachable, the task also asks
 * the seeds for their addresses, because the topology cannot record new ones without a quorum.
 * Otherwise it checks that the seeds still belong to the cluster.
 */
import { nodeId } from '../../../raft/index.js';
import { parseAddress } from '../../config/address.js';
import { isSecondaryInstance } from '../../config/instance-label.js';
import { defaultReplicas, resolveBootstrapOptions } from '../../config/seed-options.js';
import { messageOf } from '../../runtime/errors.js';
import { findNode } from '../../meta/topology/topology.js';
import type { Cancel } from '../../runtime/clock.js';
import type { ClusterAdmission } from '../cluster-admission.js';
import { isReaderNode } from '../../meta/topology/readers.js';
import type { NodeComponents } from '../components.js';
import type { NodeStatus } from '../node-status.js';
import { askSeeds } from './discovery.js';
import { explainLostBootstrap } from './protocol.js';
import type { NodeReport } from './report.js';
import { SeedCheck } from './seed-check.js';

const bootstrapIntervalMs = 200;
const checkIntervalMs = 1000;

export class SeedWatcher {
  private readonly components: NodeComponents;
  private readonly admission: ClusterAdmission;
  private readonly status: Pick<NodeStatus, 'bootstrapReason' | 'listSeedWarnings'>;
  private readonly seedCheck: SeedCheck;
  private cancelTimer: Cancel | undefined;
  private closed = false;

  constructor(
    components: NodeComponents,
    admission: ClusterAdmission,
    status: SeedWatcher['status'],
  ) {
    this.status = status;
    this.components = components;
    this.admission = admission;
    // A further instance has the seeds of its host, whose first instance reports on them.
    const { labels, seeds } = components.config;
    this.seedCheck = new SeedCheck(isSecondaryInstance(labels) ? [] : seeds);
    status.listSeedWarnings = () => this.seedCheck.listWarnings(components.view.topology);
  }

  start(): void {
    if (this.components.config.seeds.length === 0) return;
    this.status.bootstrapReason = 'asking the seeds';
    this.check().catch(this.components.onFatal);
  }

  close(): void {
    this.closed = true;
    this.cancelTimer?.();
  }

  private async check(): Promise<void> {
    const { config, clock, log, view, infrastructure, onFatal } = this.components;
    const { link, transport } = infrastructure;
    const isConnected = transport
      .peers()
      .every(({ node, connected }) => connected || isReaderNode(view.topology, node));
    if (view.version === 0 || !isConnected || view.movedNodes.size > 0) {
      const own = this.admission.report;
      const answers = await askSeeds(link, config.seeds, own);
      if (this.closed) return;
      this.seedCheck.record(view.topology, answers, false);
      this.learnAddresses(answers.flatMap((each) => (each.kind === 'report' ? each.report : [])));
      const reason = explainLostBootstrap({ config, own, answers }) ?? (await this.bootstrap());
      if (view.version === 0 && reason !== undefined && reason !== this.status.bootstrapReason)
        log('warn', { reason }, 'waiting for a cluster');
      this.status.bootstrapReason = reason;
    } else {
      const due = this.seedCheck.takeDueSeeds(view.topology, clock.monotonicMs());
      if (due.length > 0) {
        const answers = await askSeeds(link, due, this.admission.report);
        this.seedCheck.record(view.topology, answers, true);
      }
    }
    if (this.closed) return;
    this.cancelTimer = clock.after(
      view.version === 0 ? bootstrapIntervalMs : checkIntervalMs,
      () => {
        this.check().catch(onFatal);
      },
    );
  }

  /** Submits `init` if this node should. Returns what the cluster is still waiting for. */
  private async bootstrap(): Promise<string | undefined> {
    const { config, view, metadata, infrastructure } = this.components;
    if (view.version > 0) return undefined;
    if (config.expectCluster !== undefined || !infrastructure.seedRecord.hasStarted)
      return 'no seed has sent the topology of the cluster yet';
    if (metadata.leaderNode === undefined) return 'waiting for a majority of the seeds to connect';
    const options = resolveBootstrapOptions(config);
    if (options === undefined) return undefined;
    try {
      const settings = [{ name: 'replicas', value: config.bootstrapReplicas ?? defaultReplicas }];
      await this.admission.init({ ...options, settings }, false);
      return undefined;
    } catch (error) {
      return `cannot create the cluster yet: ${messageOf(error)}`;
    }
  }

  /** Trusts a report only if it comes from the data directory that this node knows by that id. */
  private learnAddresses(reports: readonly NodeReport[]): void {
    const { view, infrastructure } = this.components;
    view.movedNodes.clear();
    for (const { nodeId: id, node } of reports) {
      const known = findNode(view.topology, id) ?? infrastructure.seedRecord.founders[id - 1];
      const peer = parseAddress(node.peerAddress);
      if (known?.directoryId !== node.directoryId || peer === undefined) continue;
      infrastructure.startPeers.set(nodeId(id), peer);
      if (known.clientAddress !== node.clientAddress) view.movedNodes.set(id, node.clientAddress);
    }
  }
}
