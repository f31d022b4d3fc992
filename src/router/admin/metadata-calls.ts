/**
 * RPCs that change the cluster topology. Any node accepts them, and forwards them one hop unless it
 * leads the metadata group.
 */
import type {
  ChangeClusterReply,
  ChangeClusterRequest,
  StandbyDetailsReply,
} from '../../../proto/messages.js';
import type { ClusterView } from '../../cluster/cluster-view.js';
import type { MetadataService } from '../../cluster/metadata-service.js';
import { invalid, messageOf, unavailableError, type KvError } from '../../runtime/errors.js';
import { ZodError } from 'zod';
import { parseMetaCommand, type MetaCommand } from '../../meta/meta-machine.js';
import type { Clock } from '../../runtime/clock.js';
import { pollUntil } from '../../runtime/retry.js';
import type { Destination } from '../forwarding/forwarder.js';
import type { NodeLink } from '../forwarding/node-link.js';
import { runAtLeader } from './run-at-leader.js';

/** The maximum wait for a change to reach this node's topology. Callers time out after 2 s. */
const propagationTimeoutMs = 1500;
const pollIntervalMs = 20;

export interface MetadataCallsOptions {
  readonly metadata: Pick<
    MetadataService,
    'isLeader' | 'leaderNode' | 'run' | 'readStandbyDetails'
  >;
  /**
   * Returns a node's possible client addresses, or an empty list. Works before a topology exists.
   */
  readonly listAddresses: (node: number) => readonly string[];
  /** This node's current knowledge of the topology. */
  readonly view: ClusterView;
  /** The client for admin RPCs to other nodes. */
  readonly link: Pick<NodeLink, 'changeCluster' | 'getStandbyDetails'>;
  readonly clock: Clock;
}

export class MetadataCalls {
  private readonly options: MetadataCallsOptions;

  constructor(options: MetadataCallsOptions) {
    this.options = options;
  }

  /**
   * Submits a metadata command, given as JSON without `nowMs`. A nonzero `ifVersion` makes it
   * conditional on that topology version. Waits for the change to reach this node, so that the
   * caller's next request sees it. Rejects with KvError, which is KV_INVALID for a rejected
   * command.
   */
  async submitJsonCommand(
    text: string,
    forwarded: boolean,
    ifVersion = 0,
  ): Promise<ChangeClusterReply> {
    const command = parseJsonCommand(text, this.options.clock);
    const reply = await this.submitCommand(command, { command: text, ifVersion }, forwarded);
    await this.waitForVersion(reply.version);
    return reply;
  }

  /** Reads the details of a standby at the metadata leader. Rejects with KvError. */
  readStandbyDetails(forwarded: boolean): Promise<StandbyDetailsReply> {
    const { metadata, link, clock } = this.options;
    return runAtLeader<StandbyDetailsReply>(clock, {
      forwarded,
      executeLocally: () => (metadata.isLeader ? metadata.readStandbyDetails() : undefined),
      forwardTo: (to) => link.getStandbyDetails(to),
      listDestinations: () => this.listMetadataNodes(),
      notLeaderError: noLeaderError,
    });
  }

  /**
   * Waits until the local topology reaches `version`. Gives up silently on timeout, since this node
   * may be partitioned from the metadata group.
   */
  private async waitForVersion(version: number): Promise<void> {
    const { clock, view } = this.options;
    const times = { intervalMs: pollIntervalMs, timeoutMs: propagationTimeoutMs };
    await pollUntil(clock, times, () => view.version >= version);
  }

  private submitCommand(
    command: MetaCommand,
    request: ChangeClusterRequest,
    forwarded: boolean,
  ): Promise<ChangeClusterReply> {
    const { metadata, link, clock } = this.options;
    const executeLocally = async (): Promise<ChangeClusterReply> => {
      const { version, changed, issued } = await metadata.run(
        command,
        request.ifVersion,
        Math.floor(clock.wallMs()),
      );
      return { version, changed, issued: JSON.stringify(issued) };
    };
    return runAtLeader(clock, {
      forwarded,
      executeLocally: () => (metadata.isLeader ? executeLocally() : undefined),
      forwardTo: (to) => link.changeCluster(to, request),
      listDestinations: () => this.listMetadataNodes(),
      notLeaderError: noLeaderError,
    });
  }

  /** Returns the metadata group's nodes with the known leader first, and then their other addresses. */
  private listMetadataNodes(): readonly Destination[] {
    const { metadata, view, listAddresses } = this.options;
    const leader = metadata.leaderNode;
    const nodes = view.topology.metadata.map(({ node }) => node);
    const sorted = leader === undefined ? nodes : [leader, ...nodes.filter((n) => n !== leader)];
    const all = sorted.map((node) => listAddresses(node).map((address) => ({ node, address })));
    return [...all.flatMap((each) => each.slice(0, 1)), ...all.flatMap((each) => each.slice(1))];
  }
}

/** Parses an operator's command and adds the current time. Throws KV_INVALID if it is malformed. */
export function parseJsonCommand(text: string, clock: Clock): MetaCommand {
  try {
    return parseMetaCommand(JSON.parse(text), Math.floor(clock.wallMs()));
  } catch (error) {
    throw invalid(`the command is malformed: ${formatValidationError(error)}`);
  }
}

function noLeaderError(): KvError {
  return unavailableError('the metadata group has no reachable leader: try again', {
    retryAfterMs: 200,
  });
}

/**
 * Formats all field errors as one line. `nowMs` is skipped, because the caller does not supply it.
 */
function formatValidationError(error: unknown): string {
  if (!(error instanceof ZodError)) return messageOf(error);
  return error.issues
    .filter(({ path }) => path[0] !== 'nowMs')
    .map(({ path, message }) => `${path.length === 0 ? '' : `${path.join('.')}: `}${message}`)
    .join('; ');
}
