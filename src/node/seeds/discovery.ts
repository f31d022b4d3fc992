/**
 * Drives the bootstrap protocol for a node that has no id yet. The node asks the seeds, without a
 * time limit, until it has become a founder or has joined their cluster.
 */
import type { Config } from '../../config/config.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import { parseTopology, type Topology } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';
import { sleep } from '../../runtime/waits.js';
import type { Log } from '../../observe/log.js';
import type { NodeLink } from '../../router/forwarding/node-link.js';
import { toKvError } from '../../wire/status.js';
import { nextSeedStep, type SeedAnswer, type SeedStep } from './protocol.js';
import { buildReport, fetchReport } from './report.js';
import type { NodeReport, SeedRecord } from './report.js';

/** The delay between rounds starts low, so that seeds that start together form a cluster quickly. */
const roundDelayMsMin = 50;
const roundDelayMsMax = 1000;
/** A reason that has not changed is logged again after this time. */
const reminderIntervalMs = 60_000;

export type SeedLink = Pick<NodeLink, 'discover' | 'join'>;

export interface DiscoveryOptions {
  readonly config: Config;
  readonly clock: Clock;
  readonly log: Log;
  readonly link: SeedLink & Pick<NodeLink, 'join'>;
  readonly directoryId: Uint8Array;
  /** The state that an earlier run has stored. */
  readonly record: SeedRecord;
  /** Stores the state, durably on return. */
  readonly store: (record: SeedRecord) => void;
  readonly onWaiting: (reason: string) => void;
}

export interface DiscoveryResult {
  readonly nodeId: number;
  /** The topology of the cluster that the node has joined. A founder has none yet. */
  readonly topology?: Topology;
}

export class Discovery {
  record: SeedRecord;
  /** What the node is waiting for. */
  reason = 'asking the seeds';
  private readonly options: DiscoveryOptions;
  private nextReminderMs = 0;

  constructor(options: DiscoveryOptions) {
    this.options = options;
    this.record = options.record;
  }

  get report(): NodeReport {
    const { config, directoryId } = this.options;
    return buildReport(config, { directoryId, identity: '', nodeId: 0, record: this.record });
  }

  /** Resolves with this node's id. Rejects with KV_INVALID if the cluster rejects it for good. */
  async run(): Promise<DiscoveryResult> {
    const { config, clock, link } = this.options;
    for (let delayMs = roundDelayMsMin; ; delayMs = Math.min(roundDelayMsMax, 1.2 * delayMs)) {
      const own = this.report;
      const answers = await askSeeds(link, config.seeds, own);
      const step = nextSeedStep({ config, own, answers });
      const result = await this.execute(step);
      if (result !== undefined) return result;
      if (step.kind === 'accept') delayMs = roundDelayMsMin;
      await sleep(clock, delayMs);
    }
  }

  private async execute(step: SeedStep): Promise<DiscoveryResult | undefined> {
    const { log } = this.options;
    switch (step.kind) {
      case 'accept':
        this.save({ founders: step.founders, hasStarted: false });
        log('info', {}, 'accepted the list of founders');
        return undefined;
      case 'start':
        this.save({ ...this.record, hasStarted: true });
        log('info', { founder: step.nodeId }, 'all seeds have accepted the list of founders');
        return { nodeId: step.nodeId };
      case 'join':
        return this.join(step.addresses);
      case 'wait':
        this.announce(step.reason);
        return undefined;
    }
  }

  /** Other seeds act on the report, so it changes only after the record is durable. */
  private save(record: SeedRecord): void {
    this.options.store(record);
    this.record = record;
  }

  private async join(addresses: readonly string[]): Promise<DiscoveryResult | undefined> {
    const problems: KvError[] = [];
    for (const address of addresses) {
      try {
        return await requestJoin(this.options.link, address, this.report);
      } catch (error) {
        const problem = toKvError(error);
        if (problem.code === 'KV_INVALID') throw problem;
        problems.push(problem);
      }
    }
    // An error with a retry delay is the cluster's own answer, which says more than a timeout.
    const answer = problems.find(({ fields }) => (fields.retryAfterMs ?? 0) > 0)?.message;
    const reason =
      answer ?? `${addresses.join(', ')} did not admit it: check that they have a majority`;
    this.announce(`the seeds have a cluster, but this node cannot join yet: ${reason}`);
    return undefined;
  }

  private announce(reason: string): void {
    const { clock, log, onWaiting } = this.options;
    if (reason === this.reason && clock.monotonicMs() < this.nextReminderMs) return;
    this.reason = reason;
    this.nextReminderMs = clock.monotonicMs() + reminderIntervalMs;
    log('warn', { reason }, 'waiting for a cluster');
    onWaiting(reason);
  }
}

/**
 * Sends one Join RPC. Retries are idempotent, because the cluster identifies the node by its
 * directory id.
 */
export async function requestJoin(
  link: Pick<NodeLink, 'join'>,
  address: string,
  { clusterId, node }: NodeReport,
): Promise<DiscoveryResult> {
  const directoryId = Buffer.from(node.directoryId, 'hex');
  const request = { ...node, clusterId, directoryId, labels: [...node.labels] };
  const { nodeId, topology } = await link.join(address, request);
  return { nodeId, topology: parseTopology(topology?.document ?? '') };
}

/**
 * Sends Discover to all seeds in parallel. A seed uses its own report directly, because its own
 * name may not resolve yet.
 */
export function askSeeds(
  link: SeedLink,
  seeds: readonly string[],
  own: NodeReport,
): Promise<readonly SeedAnswer[]> {
  return Promise.all(
    seeds.map(async (address): Promise<SeedAnswer> => {
      if (address === own.node.clientAddress) return { kind: 'report', address, report: own };
      try {
        return { kind: 'report', address, report: await fetchReport(link, address) };
      } catch (error) {
        // The forwarder's own message speaks of a leader, so prefer its cause.
        const cause = error instanceof KvError ? (error.cause ?? error) : error;
        return { kind: 'silent', address, reason: messageOf(cause) };
      }
    }),
  );
}
