/**
 * The metadata group as a service: commands in, their outcome or an error that says what to do. The
 * node's replica of the group comes and goes as the topology says; without one, somebody else leads.
 */
import type { Generation, LogIndex, NodeId, ReplicaId } from '../../raft/index.js';
import type { Engine } from '../../storage/index.js';
import type { Permissions } from '../auth/permissions.js';
import { invalid, KvError } from '../errors.js';
import type { Group, ProposeOutcome } from '../group/group.js';
import type { Host } from '../group/host.js';
import {
  encodeMetaCommand,
  MetaMachine,
  type MetaCommand,
  type MetaResult,
} from '../meta/meta-machine.js';
import {
  getGroupGeneration,
  metadataGroup,
  emptyTopology,
  type ReplicaRecord,
  type Topology,
} from '../meta/topology.js';
import type { LocalReplica, MetadataReplica } from './local-shards.js';
import { prepareProposal, type LeaderState } from './proposal.js';
import { findPreviousResult } from './repetition.js';

type SuccessResult = Extract<MetaResult, { kind: 'done' }>;
type AppliedCommand = Extract<ProposeOutcome<MetaResult>, { kind: 'applied' }>;

export interface MetadataServiceOptions {
  readonly host: Pick<Host, 'addGroup'>;
  readonly engine: Engine;
  /** Client address of a node; empty when it is not known. */
  readonly getClientAddress: (node: number) => string;
  readonly getNodeLevel: LeaderState['getNodeLevel'];
  readonly hasTls: LeaderState['hasTls'];
  /** Told of each new topology that this node's replica has applied, with its rights. */
  readonly onTopology: (topology: Topology, rights: Permissions) => void;
}

/** Attempts for a command that is checked at one version of the topology, while others change it. */
const attemptsMax = 10;

export class MetadataService implements MetadataReplica {
  private readonly options: MetadataServiceOptions;
  private group: Group<MetaResult> | undefined;
  private machine: MetaMachine | undefined;

  constructor(options: MetadataServiceOptions) {
    this.options = options;
  }

  async open(
    replica: ReplicaId,
    founders: readonly ReplicaRecord[],
    generation: Generation,
  ): Promise<LocalReplica> {
    const { host, engine, onTopology } = this.options;
    const group = await host.addGroup<MetaResult>({
      id: metadataGroup,
      replica,
      firstMembers: founders.map((founder) => ({ id: founder.replica, node: founder.node })),
      generation,
      isUrgent: true,
      createMachine: (prefix) => {
        const machine = new MetaMachine(engine, prefix);
        machine.onTopology = onTopology;
        this.machine = machine;
        return machine;
      },
    });
    this.group = group;
    return group;
  }

  detach(): void {
    this.group = undefined;
    this.machine = undefined;
  }

  /** This node's replica hears from the group, and so of every change; otherwise others must tell. */
  get hasKnownLeader(): boolean {
    return this.group?.leaderNode !== undefined;
  }

  get isLeader(): boolean {
    return this.group?.isLeader === true;
  }

  /** The node that leads it, as far as a replica of this node knows. */
  get leaderNode(): number | undefined {
    return this.group?.leaderNode;
  }

  /** Nodes of the membership in force here, committed or not; none without a replica. */
  get memberNodes(): readonly NodeId[] {
    const members = this.group?.status().membership.membership.members ?? [];
    return members.map(({ node }) => node);
  }

  /**
   * Resolves when the command is applied; `ifVersion`: only at this version of the topology, 0: at any.
   * Rejects with KvError: KV_NOT_LEADER with the leader's address, KV_INVALID for a refusal (nothing was
   * changed), KV_UNIMPLEMENTED below the cluster level that it needs, KV_UNKNOWN_OUTCOME when leadership
   * was lost.
   */
  async run(command: MetaCommand, ifVersion = 0): Promise<SuccessResult> {
    for (let attempt = 1; ; attempt++) {
      const { result } = await this.propose(command, ifVersion);
      if (result.kind === 'done') return result;
      // That version is of another cluster, or from before a restore.
      const before =
        result.reason === 'futureVersion'
          ? undefined
          : findPreviousResult(this.topology, command, this.machine?.rights);
      if (before !== undefined) return before;
      // Checked at a version that has passed since, though the caller asked for none.
      const lostVersionRace = result.reason === 'versionMoved' && ifVersion === 0;
      if (!lostVersionRace || attempt === attemptsMax) throw invalid(result.message);
    }
  }

  /** The index at which every replica takes the hash of its state. Rejects as `run` does. */
  async proposeHash(): Promise<LogIndex> {
    const { index } = await this.propose({ kind: 'hash' }, 0);
    return index;
  }

  /**
   * It was recovered by force, and its own topology does not say so yet (rule D07): what only the lost
   * had is not leapt over yet, and an id given out now may have been given out before (rule D01).
   */
  private get isRecoveryUnrecorded(): boolean {
    const topology = this.machine?.topology;
    if (this.group === undefined || topology === undefined || topology.version === 0) return false;
    return this.group.generation > getGroupGeneration(topology, metadataGroup);
  }

  private get topology(): Topology {
    return this.machine?.topology ?? emptyTopology;
  }

  private propose(command: MetaCommand, ifVersion: number): Promise<AppliedCommand> {
    return new Promise((resolve, reject) => {
      const { group } = this;
      if (group?.isLeader !== true) {
        reject(this.notLeaderError());
        return;
      }
      const recordsRecovery = command.kind === 'recoverGroup' && command.group === metadataGroup;
      if (this.isRecoveryUnrecorded && !recordsRecovery) {
        reject(recoveryUnrecordedError());
        return;
      }
      const { getNodeLevel, hasTls } = this.options;
      const leaderState = { topology: this.topology, getNodeLevel, hasTls };
      const proposal = prepareProposal({ command, ifVersion }, leaderState);
      const version = proposal.ifVersion === 0 ? undefined : proposal.ifVersion;
      const bytes = encodeMetaCommand(proposal.command, version);
      group.propose(bytes, (outcome) => {
        if (outcome.kind === 'applied') {
          resolve(outcome);
        } else if (outcome.kind === 'unknown') {
          reject(leadershipLostError());
        } else {
          reject(this.notLeaderError());
        }
      });
    });
  }

  private notLeaderError(): KvError {
    const leaderNode = this.leaderNode ?? 0;
    if (leaderNode === 0) {
      return new KvError('the metadata group has no leader that this node knows: try again', {
        code: 'KV_UNAVAILABLE',
        outcome: 'notApplied',
        retryAfterMs: 200,
      });
    }
    const leaderAddress = this.options.getClientAddress(leaderNode);
    return new KvError(
      `this node does not lead the metadata group: ask node ${leaderNode} at ${leaderAddress}`,
      { code: 'KV_NOT_LEADER', outcome: 'notApplied', leaderNode, leaderAddress },
    );
  }
}

function recoveryUnrecordedError(): KvError {
  return new KvError('the metadata group was recovered, and has not recorded it yet: try again', {
    code: 'KV_UNAVAILABLE',
    outcome: 'notApplied',
    retryAfterMs: 200,
  });
}

function leadershipLostError(): KvError {
  return new KvError(
    'the metadata group lost its leader meanwhile: check the result, then try again',
    {
      code: 'KV_UNKNOWN_OUTCOME',
      outcome: 'unknown',
    },
  );
}
