/**
 * Changes of the cluster, asked for at any node: carried out here when this node leads the metadata
 * group, else passed on to the one that does, one hop.
 */
import type { ChangeClusterReply, ChangeClusterRequest } from '../../proto/messages.js';
import type { ClusterView } from '../cluster/cluster-view.js';
import type { MetadataService } from '../cluster/metadata-service.js';
import { KvError, invalid, messageOf } from '../errors.js';
import { ZodError } from 'zod';
import { parseMetaCommand, type MetaCommand } from '../meta/meta-machine.js';
import type { Clock } from '../observe/clock.js';
import type { NodeLink } from './node-link.js';
import { runAtLeader } from './run-at-leader.js';

/** How long, and how often, a node looks whether it knows a change already. Callers wait for 2 s. */
const propagationTimeoutMs = 1500;
const pollIntervalMs = 20;

export interface MetadataCallsOptions {
  readonly metadata: Pick<MetadataService, 'isLeader' | 'leaderNode' | 'run'>;
  /** Client addresses at which a node may be, also before there is a topology; none when it is not known. */
  readonly listAddresses: (node: number) => readonly string[];
  readonly view: ClusterView;
  readonly link: Pick<NodeLink, 'changeCluster'>;
  readonly clock: Clock;
}

export class MetadataCalls {
  private readonly options: MetadataCallsOptions;

  constructor(options: MetadataCallsOptions) {
    this.options = options;
  }

  /**
   * `text`: a command as JSON, without nowMs; `ifVersion`: refused at any other version of the topology,
   * 0: at none. Resolves when this node, too, knows the change: who asks it next expects that. Rejects with
   * KvError; a refusal is KV_INVALID.
   */
  async submitJsonCommand(
    text: string,
    forwarded: boolean,
    ifVersion = 0,
  ): Promise<ChangeClusterReply> {
    let command: MetaCommand;
    try {
      const fields: unknown = JSON.parse(text);
      const nowMs = Math.floor(this.options.clock.wallMs());
      command = parseMetaCommand(fields, nowMs);
    } catch (error) {
      throw invalid(`the command is malformed: ${formatValidationError(error)}`);
    }
    const reply = await this.submitCommand(command, { command: text, ifVersion }, forwarded);
    await this.waitForVersion(reply.version);
    return reply;
  }

  /** Resolves without it after a while: this node may be cut off from the metadata group. */
  private async waitForVersion(version: number): Promise<void> {
    const { clock, view } = this.options;
    const deadline = clock.monotonicMs() + propagationTimeoutMs;
    while (view.version < version && clock.monotonicMs() < deadline) {
      await new Promise<void>((resolve) => {
        clock.after(pollIntervalMs, resolve);
      });
    }
  }

  private submitCommand(
    command: MetaCommand,
    request: ChangeClusterRequest,
    forwarded: boolean,
  ): Promise<ChangeClusterReply> {
    const { metadata, link, clock } = this.options;
    const executeLocally = async (): Promise<ChangeClusterReply> => {
      const { version, changed, issued } = await metadata.run(command, request.ifVersion);
      return { version, changed, issued: JSON.stringify(issued) };
    };
    return runAtLeader(clock, {
      forwarded,
      executeLocally: () => (metadata.isLeader ? executeLocally() : undefined),
      forwardTo: (address) => link.changeCluster(address, request),
      addresses: () => this.addresses(),
      notLeaderError: noLeaderError,
    });
  }

  /** Client addresses of the nodes with the metadata group, its leader first as far as known. */
  private addresses(): readonly string[] {
    const { metadata, view, listAddresses } = this.options;
    const leader = metadata.leaderNode;
    const nodes = view.topology.metadata.map(({ node }) => node);
    const sorted = leader === undefined ? nodes : [leader, ...nodes.filter((n) => n !== leader)];
    const [best, others] = [sorted.map((n) => listAddresses(n)[0]), sorted.flatMap(listAddresses)];
    return [...new Set([...best, ...others])].filter((each) => each !== undefined);
  }
}

function noLeaderError(): KvError {
  return new KvError('the metadata group has no reachable leader: try again', {
    code: 'KV_UNAVAILABLE',
    outcome: 'notApplied',
    retryAfterMs: 200,
  });
}

/** In one line: each wrong field, and what is wrong with it. The time is not for the caller to give. */
function formatValidationError(error: unknown): string {
  if (!(error instanceof ZodError)) return messageOf(error);
  return error.issues
    .filter(({ path }) => path[0] !== 'nowMs')
    .map(({ path, message }) => `${path.length === 0 ? '' : `${path.join('.')}: `}${message}`)
    .join('; ');
}
